//! What clients are told when the cluster fails or the node stops.

use std::time::Duration;

use serde_json::json;
use tonic::Code;
use vaultdb_actors::{ProposeError, LEADERLESS_MAX};
use vaultdb_kit::fake_node::Reaction;

use crate::client::{Client, A};
use crate::server::{run, until, SOON};

const TIMED_OUT: &str = "etcdserver: request timed out";
const NO_LEADER: &str = "etcdserver: no leader";

#[test]
fn unknown_outcomes_differ_from_refusals() {
    run(
        |_| (),
        async |server| {
            let (client, put) = (Client::connect(server).await, json!({ "key": A }));
            server.fake.react(None, Reaction::Refuse(ProposeError::Unknown { reason: "lost".into() }));
            assert_eq!(client.error("KV/Put", &put).await, "etcdserver: request timed out");
            server.fake.lead(None);
            assert_eq!(client.with("hasleader", "true").error("KV/Put", &put).await, "etcdserver: no leader");
            assert_eq!(
                client.with("grpc-timeout", "50m").error("KV/Put", &put).await,
                "context deadline exceeded"
            );
            assert_eq!(
                client.gateway("maintenance/status", &json!({})).await["errors"],
                json!(["etcdserver: no leader"])
            );
            assert_eq!(
                client.unary::<()>("Cluster/MemberAdd", ()).await.unwrap_err().code(),
                Code::Unimplemented
            );
        },
    );
}

/// etcd's Go client would send it again after "context deadline exceeded".
#[test]
fn a_write_that_may_be_applied_times_out_before_the_deadline_of_its_client() {
    run(
        |plan| plan.options.port.request_timeout = Duration::from_secs(1),
        async |server| {
            let client = Client::connect(server).await.with("grpc-timeout", "1S");
            let txn = json!({ "success": [{ "request_put": { "key": A } }] });
            server.fake.react(None, Reaction::Hang);
            for (method, request) in [
                ("KV/Put", json!({ "key": A })),
                ("KV/DeleteRange", json!({ "key": A })),
                ("KV/Txn", txn),
                ("Lease/LeaseGrant", json!({})),
                ("Lock/Unlock", json!({ "key": A })),
                ("Lock/Lock", json!({ "name": A, "lease": 1 })),
            ] {
                assert_eq!(client.error(method, &request).await, TIMED_OUT, "{method}");
            }
        },
    );
}

#[test]
fn a_node_that_is_cut_off_ends_all_that_requires_a_leader() {
    run(
        |_| (),
        async |server| {
            let (client, key) = (Client::connect(server).await, json!({ "key": A }));
            let strict = client.with("hasleader", "true");
            let mut watch = strict.watch().await.unwrap();
            server.fake.hold_batches();
            server.fake.hold_reads();
            let cut = async {
                until(|| server.fake.commands_sent() == 1 && server.edge.admission.requests_in_flight() == 2)
                    .await;
                server.fake.leaderless.send_replace(LEADERLESS_MAX);
            };
            let (write, read, ()) =
                tokio::join!(strict.error("KV/Put", &key), strict.error("KV/Range", &key), cut);
            assert_eq!([write, read, watch.error().await], [TIMED_OUT, NO_LEADER, NO_LEADER]);
            assert_eq!(strict.error("KV/Put", &key).await, NO_LEADER);
            assert_eq!(client.watch().await.err().unwrap().message(), TIMED_OUT);
            assert_eq!(client.error("Maintenance/Status", &json!({})).await, "");
        },
    );
}

/// Clients give their watches up after "no leader".
#[test]
fn a_node_that_lags_ends_watches_so_that_clients_resume_them() {
    run(
        |plan| plan.options.port.request_timeout = Duration::from_secs(2),
        async |server| {
            let client = Client::connect(server).await;
            let strict = client.with("hasleader", "true");
            let mut streams = Vec::new();
            for client in [&client, &strict, &strict, &strict] {
                streams.push(client.watch().await.unwrap());
            }
            server.fake.set(|behavior| behavior.reads_hang = true);
            streams[2].send(json!({ "create_request": { "key": A } }));
            streams[3].send(json!({ "progress_request": {} }));
            for mut stream in streams {
                assert_eq!(stream.error().await, TIMED_OUT);
            }
        },
    );
}

#[test]
fn a_graceful_stop_answers_requests_and_ends_watches() {
    run(
        |_| (),
        async |server| {
            let (client, put) = (Client::connect(server).await, json!({ "key": A }));
            let mut stream = client.watch().await.unwrap();
            server.fake.hold_batches();
            let stop = async {
                until(|| server.fake.commands_sent() == 1).await;
                server.etcd.stop(true).await;
            };
            let commit = async move {
                assert_eq!(stream.error().await, "etcdserver: server stopped");
                server.fake.batch_permits.add_permits(1);
            };
            assert_eq!(tokio::join!(client.error("KV/Put", &put), stop, commit).0, "");
        },
    );
}

#[test]
fn a_stop_has_a_time_limit() {
    run(
        |plan| plan.options.port.shutdown_timeout = SOON,
        async |server| {
            let (client, range) = (Client::connect(server).await, json!({ "key": A }));
            server.fake.hold_reads();
            let stop = async {
                until(|| server.edge.admission.requests_in_flight() == 1).await;
                server.etcd.stop(true).await;
            };
            assert_ne!(tokio::join!(client.error("KV/Range", &range), stop).0, "");
        },
    );
}

#[test]
fn a_tiebreaker_answers_only_about_itself() {
    run(
        |plan| plan.options.port.is_tiebreaker = true,
        async |server| {
            let (client, request) = (Client::connect(server).await, json!({ "key": A }));
            for method in
                ["KV/Range", "KV/Put", "Watch/Watch", "Lease/LeaseGrant", "Lease/LeaseKeepAlive", "Lock/Lock"]
            {
                assert!(client.error(method, &request).await.contains("tiebreaker"), "{method}");
            }
            for method in ["Maintenance/Status", "Cluster/MemberList"] {
                assert_eq!(client.error(method, &request).await, "", "{method}");
            }
            assert_eq!(server.fake.commands_sent(), 0);
        },
    );
}
