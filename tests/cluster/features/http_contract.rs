//! The errors and limits that depend on replication. `web/tests` has those that the HTTP port decides alone.

use crate::support::contract::{check_headers, check_problem, run, Refused};
use crate::support::{Cluster, Plan, Request};

const KEY_BYTES_MAX: usize = 4 * 1024;
const VALUE_BYTES_MAX: usize = 1536 * 1024;
const BATCH_PAIRS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

#[test]
fn errors_and_limits() {
    // The default is longer than the test's client waits, so each answer at a timeout proves that the request's own was used.
    let env = vec![("VAULTDB_REQUEST_TIMEOUT_MS", "60s".to_owned())];
    let mut cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(3) });
    run(
        &mut cluster,
        &[
            ("an unknown member", unknown_member),
            ("conditions and names", guards),
            ("limits", limits),
            ("without a majority", without_majority),
        ],
    );
}

/// Sends each case to a follower and to the leader, which must respond the same.
fn check_all(cluster: &Cluster, cases: &[Refused]) {
    let leader = cluster.leader();
    for case in cases {
        for i in [leader, (leader + 1) % 3] {
            let response = cluster.ask(i, &case.request);
            case.check(&response);
            check_headers(cluster, i, &response, case.what);
        }
    }
}

fn unknown_member(cluster: &mut Cluster) {
    let unknown = cluster.ask(0, &Request::post("/v1/leader", r#"{"name":"nobody"}"#));
    assert_eq!(unknown.status, 404, "{}", unknown.text());
    check_problem(&unknown, "leadership to a node that does not exist");
}

fn guards(cluster: &mut Cluster) {
    let put = |name, value: &str| Request::put("/v1/kv/conditional", "v").header(name, value);
    check_all(cluster, &[Refused::write("absent", put("If-Match", "*"), 412, "precondition_failed")]);
    assert_eq!(cluster.must_get(0, "conditional"), None);

    let first = cluster.must_put(0, "conditional", "v");
    let stale = format!("\"{}\"", first - 1);
    check_all(
        cluster,
        &[
            Refused::write("changed", put("If-Match", &stale), 412, "precondition_failed"),
            Refused::write("present", put("If-None-Match", "*"), 412, "precondition_failed"),
        ],
    );
    for i in 0..3 {
        let failed = cluster.ask(i, &put("If-Match", &stale));
        assert_eq!(failed.header("etag"), Some(format!("\"{first}\"").as_str()));
        assert_eq!(failed.json()["revision"], first, "a failed condition takes no revision");
    }
    let named = cluster.ask(1, &put("Idempotency-Key", "contract"));
    assert_eq!(named.json()["revision"], first + 1, "{}", named.text());
    let other = Request::delete("/v1/kv/conditional").header("Idempotency-Key", "contract");
    check_all(cluster, &[Refused::write("another request", other, 422, "idempotency_key_reused")]);
    for i in 0..3 {
        assert_eq!(cluster.ask(i, &put("Idempotency-Key", "contract")).json()["revision"], first + 1);
    }
}

fn limits(cluster: &mut Cluster) {
    let key = "k".repeat(KEY_BYTES_MAX);
    let value = "v".repeat(VALUE_BYTES_MAX);
    let pairs = |count: usize, value: &str| {
        let pairs: Vec<String> = (0..count).map(|i| format!("\"{i:03}\":\"{value}\"")).collect();
        format!("{{{}}}", pairs.join(","))
    };
    // These are the defaults of a real node, which `web/tests` does not start.
    let too_large = Request::put("/v1/kv/k", format!("{value}v"));
    check_all(
        cluster,
        &[Refused::write("a large value", too_large, 413, "value_too_large").limit(VALUE_BYTES_MAX as u64)],
    );
    assert_eq!(cluster.ask(0, &Request::post("/v1/faults", "{}")).status, 404, "faults are off by default");
    let i = (cluster.leader() + 1) % 3;
    for (what, request) in [
        ("the longest key", Request::put(format!("/v1/kv/{key}"), "v")),
        ("the longest key, escaped", Request::put(format!("/v1/kv/{}", "%00".repeat(KEY_BYTES_MAX)), "v")),
        ("the largest value", Request::put("/v1/kv/large", value.clone())),
        ("the most pairs", Request::post("/key", pairs(BATCH_PAIRS_MAX, "v"))),
        ("the most bytes", Request::post("/key", pairs(4, &value[..BATCH_BYTES_MAX / 4 - 3]))),
    ] {
        let answer = cluster.ask(i, &request);
        assert_eq!(answer.status, 200, "{what}: {}", answer.text());
        if what == "the most pairs" {
            let tag = format!("\"{}\"", answer.json()["revision"]);
            for pair in 0..BATCH_PAIRS_MAX {
                let got = cluster.get((i + 1) % 3, &format!("{pair:03}"), "");
                assert_eq!(got.header("etag"), Some(tag.as_str()), "all pairs are one write");
            }
        }
    }
    assert_eq!(cluster.get((i + 1) % 3, "large", "").body, value.as_bytes());
    let expect = Request::put("/v1/kv/expected", value.clone()).header("Expect", "100-continue");
    assert_eq!(cluster.ask(i, &expect).status, 200);
}

/// Checks the responses of one node without a majority. Restores the cluster.
fn without_majority(cluster: &mut Cluster) {
    cluster.must_put(0, "kept", "yes");
    cluster.wait_converged();
    let leader = cluster.leader();
    // First the remaining node is a follower, then it is the leader.
    for last in [(leader + 1) % 3, leader] {
        let others: Vec<usize> = (0..3).filter(|i| *i != last).collect();
        cluster.kill9_all(&others);
        for (what, timeout) in [("short", 300), ("longer", 1_500)] {
            let write = cluster.put(last, "lost", what, &format!("timeout={timeout}ms"));
            match (write.status, write.code().as_str(), write.applied().as_str()) {
                (503, "no_leader", "no") | (504, "outcome_unknown", "unknown") => {}
                _ => panic!("{} {}", write.status, write.text()),
            }
            check_problem(&write, what);
            let read = cluster.get(last, "kept", &format!("timeout={timeout}ms"));
            Refused::read(what, Request::get(""), 503, "no_leader").check(&read);
        }
        let stale = cluster.get(last, "kept", "consistency=stale");
        assert_eq!((stale.status, stale.text().as_str()), (200, "yes"));
        assert_eq!(stale.header("vault-consistency"), Some("stale"));
        assert_eq!(cluster.ask(last, &Request::get("/status")).status, 200);
        assert_eq!(cluster.ask(last, &Request::get("/livez")).status, 200);
        let ready = cluster.ask(last, &Request::get("/readyz?verbose&timeout=300ms"));
        assert_eq!(ready.status, 503, "{}", ready.text());
        for i in others {
            cluster.restart(i);
        }
        cluster.wait_formed();
        cluster.wait_converged();
        let now = cluster.leader();
        if now != leader {
            // The second round needs the original leader.
            let name = cluster.nodes[leader].name.clone();
            let moved = cluster.ask(now, &Request::post("/v1/leader", format!(r#"{{"name":"{name}"}}"#)));
            assert_eq!(moved.status, 200, "{}", moved.text());
            cluster.wait_formed();
        }
    }
}
