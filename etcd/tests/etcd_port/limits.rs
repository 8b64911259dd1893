//! Clients that send too much, too slowly, or do not read.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{iter, pending, FuturesUnordered, StreamExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use vaultdb_edge::Admission;
use vaultdb_etcd::proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};

use crate::client::{Client, A, B, END};
use crate::server::{run, until, SOON};

const TOO_MANY: &str = "etcdserver: too many requests";
const TOO_LARGE: &str = "etcdserver: request is too large";

fn unfinished(start: &'static str) -> Body {
    Body::new(StreamBody::new(iter([Ok::<_, Infallible>(Frame::data(Bytes::from(start)))]).chain(pending())))
}

#[test]
fn sizes_are_limited() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            for (bytes, error) in
                [(1536 << 10, None), ((1536 << 10) + 1, Some(TOO_LARGE)), (5 << 20, Some(TOO_LARGE))]
            {
                let put = PutRequest { key: "a".into(), value: vec![7; bytes].into(), ..Default::default() };
                assert_eq!(
                    client.unary::<()>("KV/Put", put).await.err().as_ref().map(|status| status.message()),
                    error
                );
            }
            let range = RangeRequest { key: "a".into(), ..Default::default() };
            assert!(
                client.unary::<RangeResponse>("KV/Range", range).await.unwrap().kvs[0].value
                    == vec![7; 1536 << 10]
            );

            // If these were decoded, the error would be about the empty operations.
            let txn = json!({ "failure": [{ "request_txn": { "success": vec![json!({}); 2_000] } }] });
            let too_long = "etcdserver: too many operations in txn request";
            assert_eq!(client.error("KV/Txn", &txn).await, too_long);
            assert_eq!(client.gateway("kv/txn", &txn).await["error"], too_long);

            assert_eq!(
                client.error("Auth/Authenticate", &json!({ "name": "n".repeat(2_000) })).await,
                TOO_LARGE
            );
            let mut stream = client.watch().await.unwrap();
            stream.send(json!({ "create_request": { "key": "YWFh".repeat(1_100_000) } }));
            assert_eq!(stream.error().await, TOO_LARGE);
        },
    );
}

#[test]
fn malformed_frames_are_refused() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await.with("content-type", "application/grpc");
            for (frame, code) in
                [("", "3"), ("\0\x7f\0\0\0", "3"), ("\0\0\0\0\x02\x12\x09", "3"), ("\x01\0\0\0\0", "12")]
            {
                for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn"] {
                    assert_eq!(
                        client.post(path, Body::new(frame.to_owned())).await.headers()["grpc-status"],
                        code,
                        "{frame:?}"
                    );
                }
            }
        },
    );
}

#[test]
fn requests_and_their_bytes_are_limited() {
    run(
        |plan| plan.admission = Admission::new(1, 100),
        async |server| {
            let (client, key) = (Client::connect(server).await, json!({ "key": A }));
            assert_eq!(client.error("KV/Put", &json!({ "key": "YWFh".repeat(50) })).await, TOO_MANY);
            server.fake.hold_reads();
            tokio::select! {
                error = client.error("KV/Range", &key) => panic!("answered: {error}"),
                () = async {
                    until(|| server.edge.admission.requests_in_flight() == 1).await;
                    assert_eq!(client.error("KV/Put", &key).await, TOO_MANY);
                    assert_eq!(client.error("Maintenance/Status", &key).await, "");
                } => {}
            }
            // The read was cancelled.
            until(|| server.edge.admission.requests_in_flight() == 0).await;
            assert_eq!(
                client.with("grpc-timeout", "300m").post("/v3/kv/put", unfinished("{")).await.status(),
                504
            );
            assert_eq!(client.error("KV/Put", &key).await, "");
        },
    );
}

#[test]
fn unfinished_sign_ins_are_limited_for_each_connection() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let client = Client::connect(server).await;
            let mut sign_ins: FuturesUnordered<_> =
                (0..17).map(|_| client.post("/v3/auth/authenticate", unfinished("{"))).collect();
            assert_eq!(sign_ins.next().await.unwrap().status(), 429);
            assert!(client.error("Auth/Authenticate", &json!({})).await.ends_with(TOO_MANY));
            assert!(!Client::connect(server)
                .await
                .error("Auth/Authenticate", &json!({}))
                .await
                .ends_with(TOO_MANY));
        },
    );
}

#[test]
fn a_burst_above_all_limits_keeps_its_connection() {
    run(
        |_| (),
        async |server| {
            let (client, key) = (Client::connect(server).await, json!({ "key": A }));
            assert_eq!(client.error("KV/Put", &key).await, "");
            for error in futures::future::join_all((0..10_000).map(|_| client.error("KV/Put", &key))).await {
                assert!(error.is_empty() || error == TOO_MANY, "{error}");
            }
        },
    );
}

/// As after a reconnect, when a client creates all its watches again.
#[test]
fn a_stream_takes_a_burst_of_requests_that_exceeds_all_its_buffers() {
    const WATCHES: usize = 10_000;
    run(
        |plan| plan.options.stream_window_bytes = 128 << 10,
        async |server| {
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            (0..WATCHES).for_each(|_| stream.send(json!({ "create_request": { "key": "YWFh".repeat(33) } })));
            for _ in 0..WATCHES {
                assert!(stream.next().await.created);
            }
        },
    );
}

#[test]
fn streams_are_limited() {
    run(
        |plan| plan.options.streams_max = 1,
        async |server| {
            let client = Client::connect(server).await;
            let first = client.watch().await.unwrap();
            assert_eq!(client.watch().await.err().unwrap().message(), TOO_MANY);
            drop(first);
            while client.watch().await.is_err() {}
        },
    );
}

#[test]
fn silent_connections_are_closed() {
    let starts: [(bool, &[u8]); 4] =
        [(true, &[22]), (false, b""), (false, b"POST /v3/kv"), (false, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")];
    for (secure, start) in starts {
        run(
            |plan| {
                plan.secure = secure;
                [
                    plan.options.port.request_head_timeout,
                    plan.options.port.idle_timeout,
                    plan.options.port.stall_timeout,
                ] = [SOON; 3];
            },
            async |server| {
                let mut silent = TcpStream::connect(server.address).await.unwrap();
                silent.write_all(start).await.unwrap();
                while silent.read(&mut [0; 256]).await.is_ok_and(|bytes| bytes > 0) {}
            },
        );
    }
}

#[test]
fn clients_that_do_not_read_are_disconnected_but_quiet_watchers_are_not() {
    run(
        |plan| {
            [plan.options.port.idle_timeout, plan.options.port.stall_timeout] = [Duration::from_secs(1); 2]
        },
        async |server| {
            let mut quiet = Client::connect(server).await.watch().await.unwrap();
            quiet.create(json!({ "key": END })).await;
            server.set(&["a"], 300_000);
            for (path, request) in [
                ("/v3/kv/range", json!({ "key": A })),
                ("/v3/watch", json!({ "create_request": { "key": A, "start_revision": 1 } })),
            ] {
                let client = Client::connect(server).await;
                let _unread = client.post(path, Body::new(request.to_string())).await;
                until(|| client.is_closed()).await;
            }
            server.set(&["\0"], 1);
            assert_eq!(quiet.next().await.events.len(), 1);
        },
    );
}

#[test]
fn unread_events_hold_up_only_their_connection() {
    run(
        |plan| plan.options.port.unsent_bytes_max = 4 << 20,
        async |server| {
            let (client, key) = (Client::connect(server).await, json!({ "key": END }));
            let mut streams = Vec::new();
            for _ in 0..8 {
                streams.push(client.watch().await.unwrap());
                streams.last_mut().unwrap().create(json!({ "key": A })).await;
            }
            server.set(&["a"], 1 << 20);
            while client.with("grpc-timeout", "500m").error("KV/Range", &key).await.is_empty() {}
            assert_eq!(Client::connect(server).await.error("KV/Range", &key).await, "");
            let answers = futures::future::join_all(streams.iter_mut().map(|stream| stream.next())).await;
            assert!(answers.iter().all(|answer| answer.events.len() == 1));
        },
    );
}

#[test]
fn events_that_fill_the_node_hold_up_no_request_or_small_event_of_another_connection() {
    run(
        |plan| plan.options.port.unsent_bytes_max = 1 << 20,
        async |server| {
            let (stalled, key) = (Client::connect(server).await, json!({ "key": END }));
            let mut unread = stalled.watch().await.unwrap();
            unread.create(json!({ "key": A })).await;
            server.set(&["a"], 2 << 20);
            while stalled.with("grpc-timeout", "500m").error("KV/Range", &key).await.is_empty() {}
            let other = Client::connect(server).await;
            assert_eq!(other.error("KV/Range", &key).await, "");
            let mut reading = other.watch().await.unwrap();
            reading.create(json!({ "key": B })).await;
            server.set(&["b"], 1_000);
            assert_eq!(reading.next().await.events.len(), 1);
            // The node has not made room by disconnecting the stalled client.
            assert_ne!(stalled.with("grpc-timeout", "500m").error("KV/Range", &key).await, "");
            assert!(!stalled.is_closed());
        },
    );
}

/// Many large ranges at once could make etcd run out of memory (etcd #12342).
#[test]
fn large_answers_count_until_they_are_sent() {
    run(
        |plan| plan.node.shares.answer_bytes = 16 << 20,
        async |server| {
            for key in ["a", "b", "c"] {
                server.set(&[key], 3 << 20);
            }
            let client = Client::connect(server).await.with("content-type", "application/grpc");
            let all_keys = async |timeout| {
                let request = Body::new("\0\0\0\0\x06\x0a\x01a\x12\x01\0".to_owned());
                let answer =
                    client.with("grpc-timeout", timeout).post("/etcdserverpb.KV/Range", request).await;
                Some(answer).filter(|answer| !answer.headers().contains_key("grpc-status"))
            };
            let mut unread = Vec::new();
            while let Some(answer) = all_keys("2S").await {
                unread.push(answer);
                assert!(unread.len() * 3 <= 16, "MiB in memory");
            }
            drop(unread);
            assert!(all_keys("1M").await.is_some());
        },
    );
}
