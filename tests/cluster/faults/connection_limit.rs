//! A node whose connections are all taken answers probes on both ports, refuses other requests, and says why.

use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::time::Duration;

use crate::support::{eventually, http, Client, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(40);
const OPEN_FILES: usize = 300;
const CONNECTIONS_MAX: usize = OPEN_FILES / 3;
/// Several times the spare places.
const SILENT_CONNECTIONS: usize = 40;

fn start_with_few_files(secure: bool) -> Cluster {
    let mut cluster = Cluster::prepare(&Plan { secure, etcd: true, ..Plan::nodes(1) });
    let ports = [
        ("-haddr", cluster.port(0)),
        ("-raddr", cluster.nodes[0].raft),
        ("--etcd-addr", cluster.etcd_port(0)),
    ];
    let node = &mut cluster.nodes[0];
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -n {OPEN_FILES} && exec \"$@\""), "sh"]).arg(&node.binary);
    command.args(ports.map(|(flag, port)| format!("{flag}=localhost:{port}")));
    command.args(["-id", "node0"]).args(&node.flags).arg(&node.data);
    node.spawn(&mut command);
    cluster.wait_formed();
    wait_for_status(cluster.port(0), &Request::get("/readyz"), 200);
    cluster
}

fn wait_for_status(port: u16, request: &Request, status: u16) -> http::Response {
    eventually(&format!("port {port} answers with {status}"), LIMIT, || match http::send(port, request) {
        Ok(answer) if answer.status == status => Ok(answer),
        Ok(answer) => Err(format!("{} {}", answer.status, answer.text())),
        Err(failure) => Err(failure.to_string()),
    })
}

/// Opens connections that stay open, until the port has all that it takes.
fn fill(port: u16, request: &Request) -> Vec<Client> {
    let connect = || {
        let mut client = Client::new(port);
        let answer = client.send(request).map_err(|failure| failure.to_string())?;
        (answer.status == 200).then_some(client).ok_or(answer.text())
    };
    (0..CONNECTIONS_MAX).map(|_| eventually("a connection is served", LIMIT, connect)).collect()
}

#[test]
fn probes_are_answered_at_the_limit_of_connections() {
    for secure in [false, true] {
        let cluster = start_with_few_files(secure);
        let etcd_put = Request::post("/v3/kv/put", r#"{"key":"YQ=="}"#);
        for (name, port, write, probes) in [
            ("http", cluster.port(0), Request::put("/v1/kv/a", ""), &["/livez", "/readyz", "/status"][..]),
            ("etcd", cluster.etcd_port(0), etcd_put, &["/health", "/version"]),
        ] {
            let clients = fill(port, &write);
            let revision = cluster.status(0).revision();
            let refused = wait_for_status(port, &write, 429);
            assert_eq!(refused.header("connection"), Some("close"));
            assert_eq!(cluster.status(0).revision(), revision, "{}", refused.text());

            let connect = |_| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            let silent: Vec<_> = (0..SILENT_CONNECTIONS).map(connect).collect();
            for probe in probes {
                wait_for_status(port, &Request::get(*probe), 200);
            }
            drop(silent);

            let said = format!("the {name} port has reached its limit of {CONNECTIONS_MAX} connections");
            eventually("health and log name the limit", LIMIT, || {
                let (state, reason) = cluster.nodes[0].status()?.component("connections");
                let is_said = reason.contains(&said) && cluster.nodes[0].log_text().contains(&said);
                (state == "degraded" && is_said).then_some(()).ok_or(reason)
            });
            let metrics = wait_for_status(cluster.port(0), &Request::get("/metrics"), 200).text();
            for metric in ["vaultdb_connections_open", "vaultdb_connections_max"] {
                assert!(
                    metrics.contains(&format!("{metric}{{port=\"{name}\"}} {CONNECTIONS_MAX}\n")),
                    "{metrics}"
                );
            }
            assert!(!metrics.contains(&format!("over_limit_total{{port=\"{name}\"}} 0\n")), "{metrics}");

            drop(clients);
            wait_for_status(port, &write, 200);
        }
    }
}
