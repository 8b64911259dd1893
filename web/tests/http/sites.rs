//! Zones in the status and the metrics, and what a tiebreaker serves.

use serde_json::json;
use vaultdb_actors::{ClusterStatus, MemberStatus, Site};
use vaultdb_kv::MemberRole;

use crate::access::{Operation, KNOWN};
use crate::members::cluster;
use crate::openapi::check_answers;
use crate::server::TestServer;

#[test]
fn the_status_says_whether_the_loss_of_each_zone_is_survived() {
    let voter = |zone: &str, leader_priority, is_tiebreaker| MemberStatus {
        role: MemberRole::Voter,
        site: Some(Site { zone: Some(zone.into()), leader_priority, is_tiebreaker }),
        ..cluster().members.remove(0)
    };
    let members = vec![voter("a", 7, false), voter("a", 0, false), voter("b", 0, true)];
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.cluster = Some(ClusterStatus { members, ..cluster() }));
    let status = server.get("/status").ok();
    let zones = json!([
        {"name": "a", "voters": 2, "voters_left": 1, "voters_needed": 2, "survives_loss": false},
        {"name": "b", "voters": 1, "voters_left": 2, "voters_needed": 2, "survives_loss": true},
    ]);
    assert_eq!(status["zones"], zones);
    let site = |i: usize| {
        json!(["zone", "leader_priority", "tiebreaker"].map(|name| &status["cluster"]["members"][i][name]))
    };
    assert_eq!([site(0), site(2)], [json!(["a", 7, false]), json!(["b", 0, true])]);
    let series =
        "vaultdb_zone_loss_survived{lost_zone=\"a\"} 0\nvaultdb_zone_loss_survived{lost_zone=\"b\"} 1\n";
    assert!(server.get("/metrics").text().contains(series));
    check_answers(&server, &[("GET", "/status", "/status", "")]);
}

/// The clients of all releases go to their next endpoint after a 503, and take `applied` for the outcome.
#[test]
fn a_tiebreaker_refuses_only_keys_leases_and_locks() {
    let server = TestServer::secure(|options, _| options.port.is_tiebreaker = true);
    for operation in Operation::all(&server).iter().filter(|operation| operation.method != "HEAD") {
        let needs_keys = operation.grants.iter().flatten().any(|grant| grant == "read" || grant == "write");
        let answer = operation.send(server.conn(), KNOWN);
        if needs_keys || ["/v1/leases", "/v1/writes"].iter().any(|path| operation.path.starts_with(path)) {
            let problem = answer.problem(503, "tiebreaker");
            assert_eq!(problem["applied"] == "no", operation.method != "GET", "{operation:?}");
        } else {
            assert_ne!(answer.status, 503, "{operation:?}: {answer:?}");
        }
    }
    assert_eq!(server.fake.keys(), 0);
}
