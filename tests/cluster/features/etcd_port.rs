//! The etcd port of real nodes: certificates, the addresses in the member list, probes and metrics.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{json, Value};

use crate::support::{eventually, http, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(30);

fn wait_for_addresses(cluster: &Cluster) {
    let url = |port| json!([format!("https://localhost:{port}")]);
    let expected: Value = cluster.nodes.iter().map(|node| (&node.name, node.etcd.map(url))).collect();
    eventually("the member list has the current addresses", LIMIT, || {
        let list =
            http::send(cluster.etcd_port(0), &Request::post("/v3/cluster/member/list", "")).unwrap().json();
        let members = list["members"].as_array().into_iter().flatten();
        let found: Value =
            members.map(|member| (member["name"].as_str().unwrap(), member["clientURLs"].clone())).collect();
        (found == expected).then_some(()).ok_or_else(|| list.to_string())
    });
}

#[test]
fn a_secure_cluster_serves_and_announces_its_etcd_ports() {
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, secure: true, ..Plan::nodes(2) });
    wait_for_addresses(&cluster);
    let port = cluster.etcd_port(0);
    let ask = |request: Request| http::send(port, &request).unwrap();
    let put = ask(Request::post("/v3beta/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#));
    assert_eq!(put.json()["header"]["revision"], "2", "announcements take no revision");
    assert_eq!(cluster.must_get(1, "a").as_deref(), Some("1"));
    let metrics = cluster.ask(0, &Request::get("/metrics")).text();
    assert!(metrics.contains("\nvaultdb_etcd_requests_total{method=\"Put\",code=\"0\"} 1\n"), "{metrics}");

    assert_eq!(cluster.terminate(1).code, Some(0));
    for (path, status) in [
        ("/health", 503),
        ("/health?serializable=true", 200),
        ("/version", 200),
        ("/v3/kv/put", 405),
        ("/", 404),
    ] {
        assert_eq!(ask(Request::get(path)).status, status, "{path}");
    }
    for (path, status) in [("/health", 503), ("/health?serializable=true", 200), ("/", 200)] {
        assert_eq!(ask(Request::new("OPTIONS", path)).status, status, "{path}");
    }
    cluster.nodes[1].etcd = None;
    cluster.restart(1);
    wait_for_addresses(&cluster);
}

#[test]
fn a_refused_connection_is_logged_with_its_reason() {
    let settings_of_a_stream = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\x01";
    let start_of_tls = b"\x16\x03\x01\0\x04\x01\0\0\0";
    let secure: &[(&[u8], &str)] =
        &[(b"GET / HTTP/1.1\r\n\r\n", "does not use https"), (start_of_tls, "TLS: received corrupt")];
    let plain: &[(&[u8], &str)] =
        &[(settings_of_a_stream, "http2 error"), (start_of_tls, "TLS on a port without it")];
    for (secure, cases) in [(true, secure), (false, plain)] {
        let cluster = Cluster::start_plan(&Plan { etcd: true, secure, ..Plan::nodes(1) });
        let port = cluster.etcd_port(0);
        for (bytes, reason) in cases {
            let mut connections = Vec::new();
            eventually(reason, LIMIT, || {
                let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
                connection.write_all(bytes).unwrap();
                connection.shutdown(std::net::Shutdown::Write).unwrap();
                connections.push(connection);
                let log = cluster.nodes[0].log_text();
                let start = format!("refused a connection from 127.0.0.1 to port {port}: ");
                log.lines()
                    .any(|line| line.contains(&start) && line.contains(reason))
                    .then_some(())
                    .ok_or(log)
            });
        }
    }
}

#[test]
fn a_node_that_has_lost_its_disk_serves_only_once_it_has_the_data() {
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(3) });
    // Large values make the copy last longer than the pause between two requests.
    let revisions = (0..8).map(|number| cluster.must_put(0, &format!("k{number}"), &"v".repeat(500_000)));
    let revision = revisions.max().unwrap();
    cluster.kill9(2);
    cluster.wipe(2);
    cluster.start_node(2, Some(&cluster.join_flag(0)));
    let first = eventually("the node reports its status", LIMIT, || {
        let status = http::send(cluster.etcd_port(2), &Request::post("/v3/maintenance/status", "{}"));
        status.ok().filter(|status| status.status == 200).ok_or("no status".into())
    });
    assert_eq!(first.json()["header"]["revision"], revision.to_string());
}
