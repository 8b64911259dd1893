//! Streams of keepalives, requests that wait for a lock, and snapshots.

use std::fs;

use serde_json::json;
use vaultdb_etcd::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, SnapshotResponse};
use vaultdb_etcd::proto::v3electionpb::{LeaderRequest, LeaderResponse};
use vaultdb_storage::verify_backup;

use crate::client::{Client, A, B, C};
use crate::server::{run, until, Server};

/// With the leases 1 and 2.
async fn connect(server: &Server) -> Client {
    let client = Client::connect(server).await;
    for id in 1..=2 {
        client.gateway("lease/grant", &json!({ "ID": id, "TTL": 60 })).await;
    }
    client
}

#[test]
fn a_flood_of_keepalives_is_answered_in_order() {
    run(
        |_| (),
        async |server| {
            let requests = (0..5_000).map(|id| LeaseKeepAliveRequest { id }).collect();
            let mut answers = connect(server).await.stream("Lease/LeaseKeepAlive", requests).await.unwrap();
            for expected in 0..5_000 {
                let LeaseKeepAliveResponse { id, ttl, .. } = answers.message().await.unwrap().unwrap();
                assert_eq!((id, ttl), (expected, if matches!(id, 1 | 2) { 60 } else { 0 }));
            }
            assert_eq!((answers.message().await.unwrap(), server.fake.commands_sent()), (None, 2));
        },
    );
}

#[test]
fn a_request_for_a_lock_leaves_the_queue_however_it_ends() {
    run(
        |_| (),
        async |server| {
            let (client, request) = (connect(server).await, json!({ "name": A, "lease": 2 }));
            client.gateway("lock/lock", &json!({ "name": A, "lease": 1 })).await;
            assert_eq!(
                client.with("grpc-timeout", "500m").error("Lock/Lock", &request).await,
                "context deadline exceeded"
            );
            assert_eq!(server.fake.keys(), 1);
            tokio::select! {
                error = client.error("Lock/Lock", &request) => panic!("it did not wait: {error}"),
                () = until(|| server.fake.keys() == 2) => {}
            }
            until(|| server.fake.keys() == 1).await;
            let revoke = async {
                until(|| server.fake.keys() == 2).await;
                client.gateway("lease/revoke", &json!({ "ID": 2 })).await
            };
            assert_eq!(
                tokio::join!(client.error("Lock/Lock", &request), revoke).0,
                "mutex: session is expired"
            );
        },
    );
}

#[test]
fn an_observer_sees_every_leader_and_value() {
    run(
        |_| (),
        async |server| {
            let client = connect(server).await;
            let mut observer =
                client.stream("Election/Observe", vec![LeaderRequest { name: "a".into() }]).await.unwrap();
            let campaign = async |lease, value| {
                client
                    .gateway("election/campaign", &json!({ "name": A, "lease": lease, "value": value }))
                    .await
            };
            let first = json!({ "leader": campaign(1, A).await["leader"], "value": B });
            tokio::join!(campaign(2, C), async {
                until(|| server.fake.keys() == 2).await;
                client.gateway("election/proclaim", &first).await;
                client.gateway("election/resign", &first).await;
            });
            for (key, value) in [("a/1", "a"), ("a/1", "b"), ("a/2", "c")] {
                let LeaderResponse { kv, .. } = observer.message().await.unwrap().unwrap();
                assert_eq!(kv.map(|kv| (kv.key, kv.value)), Some((key.into(), value.into())));
            }
        },
    );
}

#[test]
fn a_snapshot_is_a_backup_with_a_verified_padding() {
    run(
        |_| (),
        async |server| {
            server.set(&["a", "b"], 200_000);
            let mut blobs = connect(server).await.stream("Maintenance/Snapshot", vec![()]).await.unwrap();
            let (mut bytes, file) = (Vec::new(), tempfile::NamedTempFile::new().unwrap());
            while let Some(SnapshotResponse { blob }) = blobs.message().await.unwrap() {
                bytes.extend(blob);
            }
            assert_eq!(bytes.len() % 512, 32);
            fs::write(&file, &bytes).unwrap();
            assert_eq!(verify_backup(file.path()).unwrap().1.keys, 2);
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(&file, &bytes).unwrap();
            assert!(verify_backup(file.path()).is_err());
        },
    );
}
