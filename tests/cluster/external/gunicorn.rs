//! A real server with workers, behind a start script, under `vaultdb run --restart` as the first process of a namespace.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::features::supervisor::as_first_process;
use crate::support::commands::{client, input, output_of, succeeds, Running};
use crate::support::{eventually, ports, Cluster, Plan};

const LIMIT: Duration = Duration::from_secs(60);
const CHANGES: usize = 20;
/// Answers only once its master has been asked to stop, so that each request is in flight at a restart.
const APP: &str = r#"
import gc, os, time
from gunicorn.workers.base import Worker

def app(environ, respond):
    print("serving", os.environ["N"], flush=True)
    worker = next(each for each in gc.get_objects() if isinstance(each, Worker) and each.pid == os.getpid())
    while worker.alive:
        time.sleep(0.02)
    time.sleep(0.5)
    respond("200 OK", [("Content-Length", "4")])
    return [b"done"]
"#;

#[test]
#[ignore = "make release-check: downloads from PyPI"]
fn every_request_in_flight_is_answered_through_changes_new_credentials_and_a_killed_leader() {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/python-tool.sh");
    let tools =
        String::from_utf8(Command::new(tool).arg("gunicorn==23.0.0").output().unwrap().stdout).unwrap();
    let mut cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(3) });
    if as_first_process(&cluster, &[]).is_none() {
        return;
    }
    let dir = cluster.dir();
    fs::write(dir.join("app.py"), APP).unwrap();
    fs::write(dir.join("password"), "secret").unwrap();
    let renew = |cluster: &Cluster, password_action| {
        output_of(cluster, "token revoke app");
        fs::write(dir.join("token"), output_of(cluster, "token create app --read app/")).unwrap();
        succeeds(client(cluster, &["user", password_action, "ada"]).stdin(input("secret")));
    };
    output_of(&cluster, "token create app --read app/");
    renew(&cluster, "add");
    output_of(&cluster, "user grant ada root");
    output_of(&cluster, "put app/N 0");
    let servers =
        [&["--token-file", "token"][..], &["--user", "ada", "--password-file", "password"]].map(|access| {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free()));
            let server = format!("{}/gunicorn --workers 2 --bind {address} app:app", tools.trim_end());
            let script = format!("echo starting $N; {server}; true");
            let args = [&["run", "app/", "--restart"], access, &["--", "sh", "-c", &script]].concat();
            let mut command = as_first_process(&cluster, &args).expect("namespaces work here");
            command.current_dir(&dir);
            (address, Running::start(command))
        });
    for change in 0..CHANGES {
        let requests = servers.each_ref().map(|(address, server)| {
            // Until then, a connection would reach the socket of the last run.
            assert_eq!(server.line(), format!("starting {change}"));
            let mut stream = eventually("it listens", LIMIT, || {
                TcpStream::connect(address).map_err(|error| error.to_string())
            });
            stream.set_read_timeout(Some(LIMIT)).unwrap();
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
            assert_eq!(server.line(), format!("serving {change}"));
            stream
        });
        match change {
            5 => renew(&cluster, "passwd"),
            10 => cluster.kill9(cluster.leader()),
            _ => {}
        }
        output_of(&cluster, &format!("put app/N {}", change + 1));
        for mut stream in requests {
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            assert!(answer.ends_with("done"), "{change}: {answer}");
        }
    }
}
