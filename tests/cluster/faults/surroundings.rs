//! What happens around a running node: its directory is moved, or nobody reads its log.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{kill_process, Pid, Signal};

use crate::support::{eventually, http, vaultdb, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn a_node_whose_directory_is_moved_stops_without_touching_its_successor() {
    // Each value makes the log create a file.
    let env = vec![("VAULTDB_WAL_SEGMENT_BYTES", "1048576".to_owned())];
    let mut cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(1) });
    cluster.must_put(0, "kept", "yes");
    let (given, moved) = (cluster.nodes[0].data.clone(), cluster.dir().join("moved"));
    cluster.pause(0);
    fs::rename(&given, &moved).unwrap();
    fs::create_dir_all(given.join("wal")).unwrap();
    cluster.resume(0);

    let write = Request::put("/v1/kv/large", vec![b'v'; 1 << 20]);
    let code = eventually("the node exits", LIMIT, || {
        drop(cluster.send(0, &write));
        cluster.nodes[0].exited().ok_or("it still runs".to_owned())
    });
    let log = cluster.nodes[0].log_text();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains(&format!("the data directory \"{}\" was moved", given.display())), "{log}");
    fs::remove_dir(given.join("wal")).and_then(|()| fs::remove_dir(&given)).expect("both are empty");

    cluster.nodes[0].data = moved;
    cluster.start_node(0, None);
    cluster.wait_formed();
    assert_eq!(cluster.must_get(0, "kept").as_deref(), Some("yes"));
}

#[test]
fn errors_name_the_directory_as_it_was_given() {
    let mut cluster = Cluster::start(1);
    cluster.terminate(0);
    let wal = cluster.nodes[0].data.join("wal");
    fs::remove_dir_all(&wal).unwrap();
    cluster.start_node(0, None);
    cluster.nodes[0].reap(LIMIT);
    let log = cluster.nodes[0].log_text();
    assert!(log.contains(&format!("{} is missing", wal.display())) && !log.contains("/proc/"), "{log}");
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_node_works_on_while_nobody_reads_its_log() {
    let cluster = Cluster::prepare(&Plan::nodes(1));
    let (port, raft) = (cluster.port(0), cluster.nodes[0].raft);
    let mut command = vaultdb();
    command.args([
        "-id",
        "n",
        "-haddr",
        &format!("localhost:{port}"),
        "-raddr",
        &format!("localhost:{raft}"),
    ]);
    command.arg(&cluster.nodes[0].data).env("VAULTDB_LOG", "info,openraft::engine=trace");
    let mut node = KilledOnDrop(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());

    // The lines about these writes are more than the pipe and the queue hold.
    let write = Request::put("/v1/kv/a", "b");
    for _ in 0..1_000 {
        eventually("a write succeeds", LIMIT, || {
            let response = http::send(port, &write).map_err(|failure| failure.to_string())?;
            (response.status == 200).then_some(()).ok_or_else(|| response.text())
        });
    }

    let lines = BufReader::new(node.0.stderr.take().unwrap()).lines().map_while(Result::ok);
    let reader = thread::spawn(|| lines.filter(|line| line.contains("log lines were dropped")).count());
    kill_process(Pid::from_child(&node.0), Signal::TERM).unwrap();
    eventually("the node stops", LIMIT, || node.0.try_wait().unwrap().ok_or("it still runs".to_owned()));
    assert!(reader.join().unwrap() > 0);
}
