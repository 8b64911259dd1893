//! The largest requests that etcd accepts with its defaults.

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use bytes::Bytes;
use futures::stream::{iter, pending, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde_json::{json, Value};
use tonic::body::Body;
use vaultdb_etcd::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};

use crate::client::{Client, A, B};
use crate::server::{run, until, Plan, SOON};

const REQUEST_BYTES: usize = 1536 << 10;

fn repeated(byte: u8, count: usize) -> String {
    STANDARD.encode(vec![byte; count])
}

/// The shares of a budget of 256 MiB.
fn least_memory(plan: &mut Plan) {
    (plan.node.shares.answer_bytes, plan.node.shares.watch_bytes) = (16 << 20, 4 << 20);
    (plan.options.port.unsent_bytes_max, plan.admission) =
        (4 << 20, vaultdb_edge::Admission::new(100, 16 << 20));
}

#[test]
fn the_largest_value_is_written_compared_watched_and_deleted() {
    run(least_memory, async |server| {
        let client = Client::connect(server).await;
        let mut watch = client.watch().await.unwrap();
        watch.create(json!({ "key": A, "prev_kv": true })).await;
        let [old, new] = [1, 2].map(|byte| repeated(byte, REQUEST_BYTES));
        assert_eq!(client.gateway("kv/put", &json!({ "key": A, "value": old })).await["error"], Value::Null);
        assert!(watch.next().await.events[0].kv.as_ref().unwrap().value == vec![1; REQUEST_BYTES]);
        let swap = json!({
            "compare": [{ "key": A, "target": "VALUE", "value": old }],
            "success": [{ "request_put": { "key": A, "value": new } }],
            "failure": [{ "request_range": { "key": A } }],
        });
        assert_eq!(client.error("KV/Txn", &swap).await, "");
        let event = watch.next().await.events.remove(0);
        assert!(event.prev_kv.unwrap().value == vec![1; REQUEST_BYTES]);
        assert!(event.kv.unwrap().value == vec![2; REQUEST_BYTES]);
        let delete = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let deleted: DeleteRangeResponse = client.unary("KV/DeleteRange", delete).await.unwrap();
        assert!(deleted.prev_kvs[0].value == vec![2; REQUEST_BYTES]);
    });
}

#[test]
fn the_largest_transaction_has_three_full_lists_of_the_longest_keys() {
    run(least_memory, async |server| {
        let keys = || (0..128).map(|byte| repeated(byte, 4096));
        let puts: Value = keys().map(|key| json!({ "request_put": { "key": key } })).collect();
        let compare: Value = keys().map(|key| json!({ "key": key })).collect();
        let txn = json!({ "compare": compare, "success": puts, "failure": puts });
        assert_eq!(Client::connect(server).await.error("KV/Txn", &txn).await, "");
        assert_eq!(server.fake.keys(), 128);
    });
}

#[test]
fn a_key_that_is_too_long_cannot_be_set_and_does_not_exist() {
    run(least_memory, async |server| {
        let (client, long) = (Client::connect(server).await, repeated(b'a', REQUEST_BYTES / 4));
        assert_eq!(client.error("KV/Put", &json!({ "key": repeated(b'a', 4096) })).await, "");
        let error = client.error("KV/Put", &json!({ "key": repeated(b'a', 4097) })).await;
        assert_eq!(error, "vaultdb: the key has 4097 bytes, the limit is 4096");
        let txn = json!({
            "compare": [{ "key": long, "target": "CREATE", "create_revision": 0 }],
            "success": [
                { "request_range": { "key": long } },
                { "request_delete_range": { "key": long } },
                { "request_range": { "key": A, "range_end": long, "count_only": true } },
            ],
        });
        let answers = &client.gateway("kv/txn", &txn).await["responses"];
        assert_eq!(answers[0]["response_range"], json!({ "header": { "revision": "2" } }));
        assert_eq!(answers[1]["response_delete_range"], json!({ "header": { "revision": "2" } }));
        assert_eq!(answers[2]["response_range"]["count"], "1");
    });
}

#[test]
fn watches_have_keys_and_bounds_of_any_length() {
    run(least_memory, async |server| {
        let client = Client::connect(server).await;
        let range = json!({ "key": repeated(b'a', REQUEST_BYTES / 2), "range_end": repeated(b'c', REQUEST_BYTES / 2) });
        let mut watch = client.watch().await.unwrap();
        watch.create(json!({ "key": repeated(b'b', REQUEST_BYTES) })).await;
        let id = watch.create(range.clone()).await;
        server.set(&["a", "b", "d"], 1);
        let answer = watch.next().await;
        assert_eq!((answer.watch_id, answer.events.len()), (id, 1));
        let created = client.gateway("watch", &json!({ "create_request": range })).await;
        assert_eq!(created["result"]["created"], true, "{created}");
        assert_eq!(server.edge.admission.requests_in_flight(), 0);
    });
}

#[test]
fn a_large_request_on_a_stream_is_counted_and_must_arrive_in_time() {
    run(
        |plan| plan.options.port.request_timeout = 5 * SOON,
        async |server| {
            let start = Bytes::from(format!(r#"{{"create_request":{{"key":"{}"#, B.repeat(10_000)));
            let body = iter([Ok::<_, std::io::Error>(Frame::data(start))]).chain(pending());
            let answer =
                Client::connect(server).await.post("/v3/watch", Body::new(StreamBody::new(body))).await;
            until(|| server.edge.admission.waiting_requests() == 1).await;
            let text = answer.into_body().collect().await.unwrap().to_bytes();
            assert!(String::from_utf8_lossy(&text).contains("request timed out"), "{text:?}");
            until(|| server.edge.admission.requests_in_flight() == 0).await;
        },
    );
}
