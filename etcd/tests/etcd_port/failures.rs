//! What clients are told when the cluster fails or the node stops.

use std::time::Duration;

use serde_json::json;
use tonic::Code;
use vaultdb_actors::ProposeError;

use crate::client::{Client, A};
use crate::fake_node::Reaction;
use crate::server::{run, until, SOON};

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

#[test]
fn only_watches_that_require_a_leader_end_without_one() {
    run(
        |plan| plan.options.request_timeout = Duration::from_secs(2),
        async |server| {
            let client = Client::connect(server).await;
            let mut patient = client.watch().await.unwrap();
            patient.create(json!({ "key": A })).await;
            let mut strict = client.with("hasleader", "true").watch().await.unwrap();
            server.fake.set(|behavior| behavior.reads_hang = true);
            let mut late = client.watch().await.unwrap();
            late.send(json!({ "create_request": { "key": A } }));
            assert_eq!(late.error().await, "etcdserver: request timed out", "after which clients try again");
            assert_eq!(strict.error().await, "etcdserver: no leader");
            server.set(&["a"], 1);
            assert_eq!(patient.next().await.events.len(), 1);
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
        |plan| plan.options.shutdown_timeout = SOON,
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
