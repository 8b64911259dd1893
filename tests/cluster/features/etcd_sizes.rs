//! The largest value of etcd passes through both ports, the commands and a backup, on nodes with the least memory.

use serde_json::{json, Value};

use crate::core::backup::restore;
use crate::support::commands::{client, input, succeeds};
use crate::support::{http, Cluster, Plan, Request};

const VALUE_BYTES: usize = 1536 * 1024;

#[test]
fn the_largest_value_of_etcd_is_read_watched_exported_and_restored() {
    let env = vec![("VAULTDB_MEMORY_BYTES_MAX", "256MiB".to_owned())];
    let plan = Plan { etcd: true, env, ..Plan::nodes(2) };
    let source = Cluster::start_plan(&plan);
    // The byte that takes the most room in JSON.
    let (value, base64) = (vec![1; VALUE_BYTES], "AQEB".repeat(VALUE_BYTES / 3));
    let etcd = |node, path: &str, request: Value| {
        let answer = http::send(source.etcd_port(node), &Request::post(path, request.to_string())).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.json()
    };
    etcd(1, "/v3/kv/put", json!({ "key": "YQ==", "value": base64 }));
    succeeds(client(&source, &["put", "b", "-"]).stdin(input(&value)));
    let range = etcd(0, "/v3/kv/range", json!({ "key": "YQ==", "range_end": "AA==" }));
    assert!(range["kvs"][0]["value"] == base64 && range["kvs"][1]["value"] == base64);
    assert!(succeeds(&mut client(&source, &["get", "a"])) == value);
    assert!(source.get(1, "a", "changed_since=1").body == value);
    let event = succeeds(&mut client(&source, &["watch", "--since=1", "--count=1", "--output=json"]));
    assert!(serde_json::from_slice::<Value>(&event).unwrap()["value"].as_str().unwrap().as_bytes() == value);

    let file = source.dir().join("backup");
    succeeds(client(&source, &["backup", "save"]).arg(&file));
    let mut target = Cluster::prepare(&Plan { nodes: 1, ..plan });
    assert!(restore(&target, 0, &file).status.success());
    target.start_node(0, None);
    target.wait_formed();
    assert!(target.get(0, "a", "").body == value);

    let exported = succeeds(&mut client(&source, &["export"]));
    assert_eq!(target.delete(0, "b", "").status, 200);
    succeeds(client(&target, &["import"]).stdin(input(exported)));
    assert!(target.get(0, "b", "").body == value);
}
