//! The names of leased keys take no memory, whether they are deleted, revoked or found at a start.

use serde_json::{json, Value};

use crate::support::{http, Cluster, Plan, Request, Turn};

/// Their names have 80 MB.
const TXNS: usize = 160;
const TXN_KEYS: usize = 128;

fn peak_mib(cluster: &Cluster) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid().unwrap())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

fn etcd(cluster: &Cluster, path: &str, request: &Value) -> Value {
    let answer = http::send(cluster.etcd_port(0), &Request::post(path, request.to_string())).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

#[test]
fn leased_keys_are_deleted_within_the_smallest_budget() {
    // The delete computes for seconds, and must end within the timeout of a request.
    let _turn = Turn::alone();
    let env = [("VAULTDB_MEMORY_BYTES_MAX", "256MiB"), ("MIMALLOC_PURGE_DELAY", "0")];
    let env = env.map(|(name, value)| (name, value.to_owned())).into();
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, env, ..Plan::nodes(1) });
    etcd(&cluster, "/v3/lease/grant", &json!({ "ID": "7", "TTL": "3600" }));
    // Digits are base64, too, and keep their order.
    let stem = "AQEB".repeat(1_300);
    let key = |number: usize| format!("{stem}{number:08}");
    for first in (0..TXNS * TXN_KEYS).step_by(TXN_KEYS) {
        let put = |number| json!({ "request_put": { "key": key(number), "lease": "7" } });
        etcd(
            &cluster,
            "/v3/kv/txn",
            &json!({ "success": Vec::from_iter((first..first + TXN_KEYS).map(put)) }),
        );
    }
    let most = json!({ "key": key(2_500), "range_end": "AA==" });
    assert_eq!(etcd(&cluster, "/v3/kv/deleterange", &most)["deleted"], (TXNS * TXN_KEYS - 2_500).to_string());
    assert!(peak_mib(&cluster) < 256, "{} MiB", peak_mib(&cluster));

    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_formed();
    etcd(&cluster, "/v3/lease/revoke", &json!({ "ID": "7" }));
    let all = json!({ "key": "AA==", "range_end": "AA==", "count_only": true });
    assert_eq!(etcd(&cluster, "/v3/kv/range", &all)["count"], Value::Null);
    assert!(peak_mib(&cluster) < 256, "{} MiB", peak_mib(&cluster));
}
