//! Streams of keepalives, and requests that wait for a lock.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use serde_json::json;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::Streaming;
use tonic_prost::ProstCodec;
use vaultdb_actors::{LEADERLESS_BRIEFLY, LEADERLESS_MAX};
use vaultdb_etcd::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use vaultdb_etcd::proto::v3electionpb::{LeaderRequest, LeaderResponse};
use vaultdb_kv::{Grants, LeaseId};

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

/// One frame of HTTP/2 for each, as the Go client sends them.
#[test]
fn a_burst_of_keepalives_is_answered() {
    const KEEPALIVES: usize = 100_000;
    run(
        |_| (),
        async |server| {
            let frames = (0..KEEPALIVES as i64).map(|number| {
                let message = LeaseKeepAliveRequest { id: 1 + number % 4 }.encode_to_vec();
                let frame = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
                Ok::<_, Infallible>(Frame::data(Bytes::from(frame)))
            });
            let client = connect(server).await.with("content-type", "application/grpc");
            let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
            let answer = client.post("/etcdserverpb.Lease/LeaseKeepAlive", body).await.into_body();
            let decoder = ProstCodec::<(), LeaseKeepAliveResponse>::default().decoder();
            let mut answers = Streaming::new_request(decoder, answer, None, None);
            // Their order is not checked, because a busy machine can delay a keepalive until others pass it.
            let mut counts = [0; 4];
            for _ in 0..KEEPALIVES {
                let LeaseKeepAliveResponse { id, ttl, .. } = answers.message().await.unwrap().unwrap();
                assert_eq!(ttl, if id <= 2 { 60 } else { 0 });
                counts[id as usize - 1] += 1;
            }
            assert_eq!(counts, [KEEPALIVES / 4; 4]);
            assert_eq!((answers.message().await.unwrap(), server.fake.commands_sent()), (None, 2));
        },
    );
}

#[test]
fn a_keepalive_that_waits_does_not_hold_up_its_stream() {
    run(
        |_| (),
        async |server| {
            let client = connect(server).await;
            server.fake.held_lease.send_replace(LeaseId::new(1));
            let requests = [1, 2].map(|id| LeaseKeepAliveRequest { id }).into();
            let mut answers = client.stream("Lease/LeaseKeepAlive", requests).await.unwrap();
            for expected in [2, 1] {
                let LeaseKeepAliveResponse { id, ttl, .. } = answers.message().await.unwrap().unwrap();
                assert_eq!((id, ttl), (expected, 60));
                server.fake.held_lease.send_replace(None);
            }
        },
    );
}

#[test]
fn a_node_without_a_leader_soon_sends_keepalives_elsewhere() {
    run(
        |_| (),
        async |server| {
            let client = connect(server).await.with("hasleader", "true");
            server.fake.held_lease.send_replace(LeaseId::new(1));
            let request = vec![LeaseKeepAliveRequest { id: 1 }];
            let mut answers =
                client.stream::<_, LeaseKeepAliveResponse>("Lease/LeaseKeepAlive", request).await.unwrap();
            server.fake.leaderless.send_replace(LEADERLESS_BRIEFLY);
            assert_eq!(answers.message().await.unwrap_err().message(), "etcdserver: request timed out");
        },
    );
}

#[test]
fn an_idle_stream_of_keepalives_ends_as_in_etcd() {
    run(
        |_| (),
        async |server| {
            let client =
                connect(server).await.with("hasleader", "true").with("content-type", "application/grpc");
            let silence = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
            let answer =
                client.post("/etcdserverpb.Lease/LeaseKeepAlive", Body::new(StreamBody::new(silence))).await;
            server.fake.leaderless.send_replace(LEADERLESS_MAX);
            let ended = answer.into_body().collect().await.unwrap();
            let message = ended.trailers().unwrap()["grpc-message"].to_str().unwrap();
            assert_eq!(message.replace("%20", " "), "etcdserver: no leader");
        },
    );
}

#[test]
fn the_lease_that_expires_first_is_listed_first() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            for (id, seconds) in [(1, 900), (2, 100), (3, 500)] {
                client.gateway("lease/grant", &json!({ "ID": id, "TTL": seconds })).await;
            }
            let list = client.gateway("lease/leases", &json!({})).await;
            assert_eq!(list["leases"], json!([{ "ID": "2" }, { "ID": "3" }, { "ID": "1" }]));
        },
    );
}

#[test]
fn keepalives_wait_neither_for_the_local_store_nor_for_other_clients() {
    run(
        |plan| {
            (plan.secure, plan.options.streams_max, plan.options.port.unsent_bytes_max) = (true, 1, 1 << 20)
        },
        async |server| {
            let token = server.token("ada", Grants { admin: true, ..Grants::default() });
            let client = Client::connect(server).await.with("token", &token);
            client.gateway("lease/grant", &json!({ "ID": 1, "TTL": 60 })).await;
            let stalled = Client::connect(server).await.with("token", &token);
            let mut unread = stalled.watch().await.unwrap();
            unread.create(json!({ "key": A })).await;
            server.set(&["a"], 2 << 20);
            let probe = stalled.with("grpc-timeout", "500m");
            while probe.error("KV/Range", &json!({ "key": B })).await.is_empty() {}
            server.fake.set(|behavior| behavior.reads_hang = true);
            assert_eq!(client.gateway("lease/keepalive", &json!({ "ID": 1 })).await["result"]["TTL"], "60");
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
