//! `vaultdb dev` starts a cluster with one command, and leaves no process behind.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{kill_process, Pid, Signal};

use crate::support::{can_run, eventually, http, vaultdb, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(60);

/// A test holds this lock while it runs `vaultdb dev`. That command chooses free ports before its nodes bind them, so two of them could
/// choose the same port. Take the lock before the cluster's turn: the reverse order could deadlock.
pub static DEV_PORTS: Mutex<()> = Mutex::new(());

/// The only node of the returned cluster is the process of `vaultdb dev`. Also returns what it has printed.
fn start(args: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    let mut command = vaultdb();
    command.arg("dev").args(args).env("TMPDIR", cluster.dir()).env("VAULTDB_JOIN", ":1");
    cluster.nodes[0].spawn(&mut command);
    let printed = eventually("the last line says ready", LIMIT, || {
        let text = cluster.nodes[0].log_text();
        let is_ready = text.lines().last().is_some_and(|line| line.starts_with("ready: http://localhost:"));
        if is_ready {
            Ok(text)
        } else {
            Err(text)
        }
    });
    (cluster, printed)
}

/// The port and the process id of each node.
pub fn listed_nodes(printed: &str) -> Vec<(u16, i32)> {
    let rows = printed.lines().filter_map(|line| line.split_once("localhost:")?.1.split_once("  pid "));
    rows.map(|(port, pid)| (port.parse().unwrap(), pid.parse().unwrap())).collect()
}

fn paste_commands(printed: &str) {
    let commands: Vec<_> = printed.lines().filter(|line| line.starts_with("  curl")).collect();
    let output = Command::new("sh").arg("-ec").arg(commands.join("\n")).output().unwrap();
    assert!(output.stdout.ends_with(b"{\"hello\":\"world\"}\n"), "{output:?}");
    let etcd_port = printed.lines().find_map(|line| line.strip_prefix("etcd clients:   localhost:")).unwrap();
    let hello = Request::post("/v3/kv/range", r#"{"key":"aGVsbG8="}"#);
    assert_eq!(http::send(etcd_port.parse().unwrap(), &hello).unwrap().json()["count"], "1");
}

#[test]
fn five_nodes_start_recover_and_stop_together() {
    if !can_run(&["curl"]) {
        return;
    }
    let _ports = DEV_PORTS.lock();
    let (mut dev, printed) = start(&["--nodes", "5", "--port", "0"]);
    let nodes = listed_nodes(&printed);
    assert_eq!(nodes.len(), 5, "{printed}");
    paste_commands(&printed);

    let (port, pid) = nodes[2];
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    eventually("the node is restarted with its data", LIMIT, || {
        let answer = http::send(port, &Request::get("/v1/kv/hello")).map_err(|error| error.to_string())?;
        let log = dev.nodes[0].log_text();
        (answer.text() == "world" && log.contains("node2 restarted")).then_some(()).ok_or(log)
    });

    let dir = printed.lines().find_map(|line| line.strip_prefix("Data and logs:")).unwrap().trim();
    assert!(fs::exists(dir).unwrap());
    assert_eq!(dev.nodes[0].terminate().code, Some(0));
    assert!(!fs::exists(dir).unwrap());
    assert!(nodes.iter().all(|(_, pid)| !fs::exists(format!("/proc/{pid}")).unwrap()));
}

#[test]
fn node_avoids_a_port_in_use_and_ends_with_a_killed_parent() {
    if !can_run(&["curl"]) {
        return;
    }
    let _ports = DEV_PORTS.lock();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (mut dev, printed) = start(&["--port", &taken.local_addr().unwrap().port().to_string()]);
    paste_commands(&printed);
    let [(port, _)] = listed_nodes(&printed)[..] else { panic!("{printed}") };
    dev.kill9(0);
    eventually("the node has ended", LIMIT, || {
        TcpStream::connect(("127.0.0.1", port)).err().ok_or_else(|| "it still listens".to_owned())
    });
}
