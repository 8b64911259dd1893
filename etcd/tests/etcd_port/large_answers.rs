//! Ranges and revisions that do not fit into the node's memory.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, FutureExt, LocalBoxFuture};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::Response;
use prost::Message;
use serde_json::{json, Value};
use tonic::body::Body;
use tonic::{Code, Status, Streaming};
use vaultdb_etcd::proto::etcdserverpb::response_op::Response::ResponseRange;
use vaultdb_etcd::proto::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};
use vaultdb_kv::{version, Command, Key};
use vaultdb_storage::{Cleanup, LogId, Op, StateMachine, StoreOptions};

use crate::client::{Client, A, B, END};
use crate::server::{run, until, Plan, Server};

fn little_memory(plan: &mut Plan) {
    (plan.node.shares.answer_bytes, plan.node.shares.watch_bytes) = (256 << 10, 64 << 10);
}

/// Sets long keys that begin with "a".
fn set_long_keys(numbers: impl Iterator<Item = usize>, value_bytes: usize) -> Command {
    let pair = |number: usize| {
        (Key::new(format!("a{number:0>200}")).unwrap(), vec![number as u8; value_bytes].into())
    };
    Command::Set { pairs: numbers.map(pair).collect() }
}

/// Commits [`set_long_keys`] as one revision, which it returns.
fn fill(server: &Server, numbers: impl Iterator<Item = usize>, value_bytes: usize) -> i64 {
    server.fake.commit(set_long_keys(numbers, value_bytes)).applied.revision as i64
}

fn all_keys_and(mut fields: Value) -> Value {
    (fields["key"], fields["range_end"]) = (A.into(), END.into());
    fields
}

fn frame(message: &impl Message) -> Vec<u8> {
    [&[0], &(message.encoded_len() as u32).to_be_bytes()[..], &message.encode_to_vec()].concat()
}

/// Over gRPC and as JSON. Leaves the bodies unread.
fn begin_ranges<'a>(client: &'a Client, request: &'a Value) -> [LocalBoxFuture<'a, Response<Incoming>>; 2] {
    let binary = Bytes::from(frame(&serde_json::from_value::<RangeRequest>(request.clone()).unwrap()));
    let (grpc, binary) = (client.with("content-type", "application/grpc"), Body::new(Full::new(binary)));
    [
        async move { grpc.post("/etcdserverpb.KV/Range", binary).await }.boxed_local(),
        client.post("/v3/kv/range", Body::new(request.to_string())).boxed_local(),
    ]
}

async fn assert_bytes(answer: Response<Incoming>, expected: &RangeResponse, request: &Value) {
    let is_grpc = answer.headers()["content-type"] == "application/grpc";
    let body = answer.into_body().collect().await.unwrap();
    assert!(!is_grpc || body.trailers().unwrap()["grpc-status"] == "0");
    let expected = if is_grpc { frame(expected) } else { serde_json::to_vec(expected).unwrap() };
    assert!(body.to_bytes() == expected, "{request}, gRPC: {is_grpc}");
}

/// A transaction builds its answer in memory.
async fn unstreamed(client: &Client, request: &Value) -> RangeResponse {
    let txn: TxnRequest =
        serde_json::from_value(json!({ "success": [{ "request_range": request }] })).unwrap();
    let mut answer: TxnResponse = client.unary("KV/Txn", txn).await.unwrap();
    let Some(ResponseRange(range)) = answer.responses.remove(0).response else { panic!("a range") };
    RangeResponse { header: answer.header, ..range }
}

async fn range_stream(client: &Client, request: &Value) -> Result<Streaming<RangeStreamResponse>, Status> {
    let request: RangeRequest = serde_json::from_value(request.clone()).unwrap();
    client.stream("KV/RangeStream", vec![request]).await
}

/// Also checks that all chunks but the last one have only keys, and that a large one has only one key.
async fn merged(mut chunks: Streaming<RangeStreamResponse>) -> RangeResponse {
    let mut whole = RangeResponse::default();
    while let Some(chunk) = chunks.message().await.unwrap() {
        let chunk = chunk.range_response.unwrap();
        assert_eq!((whole.header, whole.more, whole.count), (None, false, 0));
        let items = RangeResponse { kvs: chunk.kvs.clone(), ..RangeResponse::default() };
        assert!(items.encoded_len() <= 64 << 10 || chunk.kvs.len() == 1);
        assert!(!chunk.kvs.is_empty() || whole.kvs.is_empty(), "only an empty range has an empty chunk");
        whole.merge(&chunk.encode_to_vec()[..]).unwrap();
    }
    whole
}

#[test]
fn the_chunks_of_a_range_stream_merge_into_the_range() {
    let plans: [fn(&mut Plan); 2] = [little_memory, |_| ()];
    for plan in plans {
        run(plan, async |server| {
            let earlier = fill(server, 0..120, 2_000);
            fill(server, 100..101, 1536 << 10);
            let client = Client::connect(server).await;
            let ranges = [
                json!({}),
                json!({ "limit": 2 }),
                json!({ "limit": 119, "sort_order": "ASCEND" }),
                json!({ "limit": 120, "serializable": true }),
                json!({ "keys_only": true }),
                json!({ "count_only": true }),
                json!({ "revision": earlier }),
            ];
            server.set(&["b"], 1536 << 10);
            let others = [json!({ "key": B }), json!({ "key": A }), json!({ "key": END, "range_end": A })];
            for request in ranges.map(all_keys_and).into_iter().chain(others) {
                let range: RangeRequest = serde_json::from_value(request.clone()).unwrap();
                let whole = client.stream::<_, RangeResponse>("KV/Range", vec![range]).await;
                let whole = whole.unwrap().message().await.unwrap().unwrap();
                assert!(merged(range_stream(&client, &request).await.unwrap()).await == whole, "{request}");
            }
        });
    }
}

/// Kubernetes stops reading at its limit, so the header must not come in a message of its own.
#[test]
fn a_range_stream_ends_with_keys_also_at_the_end_of_a_step() {
    run(
        |_| (),
        async |server| {
            fill(server, 0..16_400, 1);
            let client = Client::connect(server).await;
            for limit in 16_383..=16_385 {
                let chunks = range_stream(&client, &all_keys_and(json!({ "limit": limit }))).await;
                let range = merged(chunks.unwrap()).await;
                assert_eq!((range.kvs.len(), range.more), (limit, true));
            }
        },
    );
}

#[test]
fn a_range_stream_keeps_its_revision_and_refuses_what_etcd_refuses() {
    run(little_memory, async |server| {
        let revision = fill(server, 0..128, 20_000);
        let client = Client::connect(server).await;
        let unread = range_stream(&client, &all_keys_and(json!({}))).await.unwrap();
        fill(server, 120..140, 1);
        let range = merged(unread).await;
        assert_eq!((range.header.unwrap().revision, range.count, range.kvs.len()), (revision, 128, 128));
        assert!(range.kvs.iter().all(|item| item.mod_revision == revision));
        for (fields, code) in [
            (json!({ "sort_order": "DESCEND" }), Code::Unimplemented),
            (json!({ "sort_target": "VALUE", "sort_order": "ASCEND" }), Code::Unimplemented),
            (json!({ "min_mod_revision": 1 }), Code::Unimplemented),
            (json!({ "max_create_revision": 1 }), Code::Unimplemented),
            (json!({ "revision": 99 }), Code::OutOfRange),
        ] {
            let request = all_keys_and(fields);
            assert_eq!(range_stream(&client, &request).await.unwrap_err().code(), code, "{request}");
        }
    });
}

#[test]
fn a_streamed_range_has_the_bytes_of_a_whole_one() {
    run(little_memory, async |server| {
        fill(server, 0..120, 300);
        let earlier = fill(server, 120..240, 0);
        let changed = fill(server, (0..360).step_by(3), 500);
        // It exceeds all memory for answers.
        fill(server, 100..101, 300 << 10);
        let client = Client::connect(server).await;
        for fields in [
            json!({}),
            json!({ "limit": 200 }),
            json!({ "limit": 280 }),
            json!({ "keys_only": true }),
            json!({ "revision": earlier, "limit": 239 }),
            json!({ "min_mod_revision": changed, "limit": 100 }),
            json!({ "max_create_revision": earlier, "min_mod_revision": earlier, "limit": 160 }),
            json!({ "min_create_revision": earlier, "max_mod_revision": earlier, "limit": 80 }),
        ] {
            for order in ["NONE", "DESCEND"] {
                let mut request = all_keys_and(fields.clone());
                request["sort_order"] = order.into();
                let expected = unstreamed(&client, &request).await;
                assert!(expected.encoded_len() > 16 << 10, "{request} is not streamed");
                for answer in begin_ranges(&client, &request) {
                    assert_bytes(answer.await, &expected, &request).await;
                }
            }
        }
    });
}

#[test]
fn only_the_order_of_the_keys_is_streamed() {
    run(little_memory, async |server| {
        fill(server, 0..100, 20_000);
        let client = Client::connect(server).await;
        assert_eq!(client.error("KV/Range", &all_keys_and(json!({}))).await, "");
        let sorted = all_keys_and(json!({ "sort_target": "MOD" }));
        assert!(client
            .error("KV/Range", &sorted)
            .await
            .contains("more than 1581056 bytes: read them in pages"));
    });
}

#[test]
fn a_range_that_is_being_sent_outlasts_writes_and_a_compaction() {
    run(little_memory, async |server| {
        fill(server, 0..100, 8_000);
        let (client, request) = (Client::connect(server).await, all_keys_and(json!({})));
        let expected = unstreamed(&client, &request).await;
        let unread = join_all(begin_ranges(&client, &request)).await;
        let revision = fill(server, 50..150, 1) as u64;
        server.fake.commit(Command::Compact { revision });
        let clean = || server.fake.store.history().unwrap().clean(revision, Cleanup::Always).unwrap();
        assert!(!clean());
        for answer in unread {
            assert_bytes(answer, &expected, &request).await;
        }
        until(clean).await;
    });
}

#[test]
fn a_range_that_cannot_be_finished_is_aborted() {
    run(little_memory, async |server| {
        fill(server, 0..100, 8_000);
        let (client, request) = (Client::connect(server).await, all_keys_and(json!({})));
        let mut timeout_ms = 100;
        let [grpc, json] = loop {
            timeout_ms *= 2;
            let client = client.with("grpc-timeout", &format!("{timeout_ms}m"));
            let [grpc, json] = begin_ranges(&client, &request);
            let (grpc, json) = (grpc.await, json.await);
            if !grpc.headers().contains_key("grpc-status") && json.status() == 200 {
                break [grpc, json];
            }
        };
        tokio::time::sleep(Duration::from_millis(timeout_ms)).await;
        let grpc = grpc.into_body().collect().await.unwrap();
        assert_eq!(grpc.trailers().unwrap()["grpc-status"], "14");
        let part = grpc.to_bytes();
        assert!(part.len() - 5 < u32::from_be_bytes(part[1..5].try_into().unwrap()) as usize);
        assert!(json.into_body().collect().await.is_err());
    });
}

#[test]
fn a_large_revision_arrives_in_one_message_or_in_fragments() {
    // A message in JSON may take half of the memory for responses.
    let fits_message = |plan: &mut Plan| {
        little_memory(plan);
        plan.node.shares.answer_bytes *= 2;
    };
    run(fits_message, async |server| {
        let client = Client::connect(server).await;
        let start = fill(server, 0..100, 300) + 1;
        let create = |fragment| json!({ "key": A, "range_end": B, "prev_kv": true, "start_revision": start, "fragment": fragment });
        let (mut whole, mut fragments) = (client.watch().await.unwrap(), client.watch().await.unwrap());
        whole.create(create(false)).await;
        fragments.create(create(true)).await;
        fill(server, 0..100, 400);
        let expected = whole.next().await;
        assert_eq!((expected.header.unwrap().revision, expected.fragment), (start, false));
        let sizes = expected
            .events
            .iter()
            .map(|event| [&event.prev_kv, &event.kv].map(|kv| kv.as_ref().unwrap().value.len()));
        assert_eq!(Vec::from_iter(sizes), [[300, 400]; 100]);

        let mut joined = fragments.next().await;
        assert!(joined.fragment);
        while joined.fragment {
            let next = fragments.next().await;
            joined = WatchResponse { events: [joined.events, next.events].concat(), ..next };
        }
        assert!(joined == expected);

        let request = json!({ "create_request": create(false) }).to_string();
        let (mut body, mut text) =
            (client.post("/v3/watch", Body::new(request)).await.into_body(), String::new());
        while text.matches('\n').count() < 2 {
            text += std::str::from_utf8(body.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
        }
        assert!(
            text.lines().nth(1).unwrap()
                == format!(r#"{{"result":{}}}"#, serde_json::to_string(&expected).unwrap())
        );

        server.set(&["a"], 1);
        assert_eq!([whole.next().await.events.len(), fragments.next().await.events.len()], [1, 1]);
    });
}

#[test]
fn a_message_whose_events_lose_their_previous_values_is_aborted() {
    run(little_memory, async |server| {
        fill(server, 0..100, 8_000);
        let start = fill(server, 0..100, 8_000);
        let create = json!({ "key": A, "range_end": B, "prev_kv": true, "start_revision": start });
        let request: WatchRequest = serde_json::from_value(json!({ "create_request": create })).unwrap();
        let client = Client::connect(server).await.with("content-type", "application/grpc");
        let request = Body::new(Full::new(Bytes::from(frame(&request))));
        let mut body = client.post("/etcdserverpb.Watch/Watch", request).await.into_body();
        // Only the message with the events is this long.
        let mut received_bytes = 0;
        while received_bytes < 8_000 {
            received_bytes += body.frame().await.unwrap().unwrap().data_ref().unwrap().len();
        }

        // In this snapshot, the revision has no previous values, as after the cleanup of a store on disk.
        let commands = [
            Command::RaiseVersion { to: version::HISTORY },
            set_long_keys(100..101, 1),
            set_long_keys(0..100, 8_000),
            Command::Compact { revision: start as u64 },
        ];
        let peer = StateMachine::in_memory(StoreOptions::default());
        for (index, command) in (0..).zip(commands) {
            peer.apply(&[(LogId { term: 1, index }, Op::Command(command.into()))]).unwrap();
        }
        server.fake.store.install_snapshot(&peer.build_snapshot().unwrap()).unwrap();
        assert_eq!(body.collect().await.unwrap().trailers().unwrap()["grpc-status"], "14");
    });
}
