//! The order of messages on a watch stream.

use serde_json::json;
use vaultdb_etcd::proto::etcdserverpb::WatchResponse;
use vaultdb_kv::Command;

use crate::client::{Client, A, B, END};
use crate::server::run;

fn revisions(answer: &WatchResponse) -> Vec<i64> {
    answer.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

/// The watch and the revision of a progress notification.
fn progress(answer: &WatchResponse) -> Option<(i64, i64)> {
    let is_progress = answer.events.is_empty() && !answer.created && !answer.canceled;
    is_progress.then(|| (answer.watch_id, answer.header.unwrap().revision))
}

/// In etcd, a requested progress could arrive before events that it covered (etcd #15220).
#[test]
fn requested_progress_follows_the_events_of_all_watches() {
    run(
        |_| (),
        async |server| {
            let written: Vec<_> = (0..300).map(|_| server.set(&["a", "b"], 2_000)).collect();
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            for key in [A, B] {
                stream.send(json!({ "create_request": { "key": key, "start_revision": 1 } }));
            }
            let mut answer = stream.ask(json!({ "progress_request": {} })).await;
            let mut seen = [Vec::new(), Vec::new()];
            while progress(&answer).is_none() {
                seen[answer.watch_id as usize].extend(revisions(&answer));
                answer = stream.next().await;
            }
            assert_eq!(progress(&answer), Some((-1, written[299])));
            assert_eq!(seen, [written.clone(), written]);
            let later = server.set(&["b"], 1);
            assert_eq!(revisions(&stream.next().await), [later]);
        },
    );
}

#[test]
fn a_watch_that_catches_up_is_told_the_revision_of_the_store() {
    run(
        |_| (),
        async |server| {
            let last = (0..2_000).map(|_| server.set(&["a"], 4_000)).max().unwrap();
            let current = server.set(&["b"], 1);
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            stream.create(json!({ "key": A, "start_revision": 1 })).await;
            let mut headers = Vec::new();
            loop {
                let answer = stream.next().await;
                headers.push(answer.header.unwrap().revision);
                if revisions(&answer).contains(&last) {
                    break;
                }
            }
            assert!(headers.len() > 1 && headers.iter().all(|revision| *revision == current), "{headers:?}");
        },
    );
}

/// Kubernetes requests progress all the time.
#[test]
fn a_watch_that_catches_up_does_not_hold_back_the_others() {
    run(
        |_| (),
        async |server| {
            let last = (0..2_000).map(|_| server.set(&["a"], 4_000)).max().unwrap();
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            let live = stream.create(json!({ "key": B })).await;
            stream.create(json!({ "key": A, "start_revision": 1 })).await;
            stream.send(json!({ "progress_request": {} }));
            // Requests are taken in order, so the progress is requested once this one is answered.
            stream.send(json!({ "create_request": { "key": END } }));
            let mut order = Vec::new();
            while order.len() < 3 {
                let answer = stream.next().await;
                if answer.created {
                    server.set(&["b"], 1);
                } else if let Some(reported) = progress(&answer) {
                    assert_eq!(reported, (-1, last + 1));
                    order.push("progress");
                } else if answer.watch_id == live {
                    order.push("live");
                } else if revisions(&answer).contains(&last) {
                    order.push("caught up");
                }
            }
            assert_eq!(order, ["live", "caught up", "progress"]);
        },
    );
}

/// In etcd, a watch from a future revision could get older events and progress (etcd #20221).
#[test]
fn a_watch_gets_nothing_from_before_its_start() {
    run(
        |_| (),
        async |server| {
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            stream.create(json!({ "key": A, "start_revision": 4 })).await;
            let other = stream.create(json!({ "key": B })).await;
            let current = server.set(&["a"], 1);
            assert_eq!(
                progress(&stream.ask(json!({ "progress_request": {} })).await),
                Some((other, current))
            );
            while server.set(&["a"], 1) < 4 {}
            assert_eq!(revisions(&stream.next().await), [4]);
        },
    );
}

#[test]
fn idle_watches_report_progress_if_they_want() {
    run(
        |_| (),
        async |server| {
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            stream.create(json!({ "key": A })).await;
            let id = stream.create(json!({ "key": A, "progress_notify": true })).await;
            let current = server.set(&["b"], 1);
            let mut reported = 0;
            while reported < current {
                let (watch, revision) = progress(&stream.next().await).unwrap();
                assert!(watch == id && revision <= current);
                reported = revision;
            }
        },
    );
}

#[test]
fn only_fragments_split_a_revision() {
    run(
        |_| (),
        async |server| {
            server.set(&["a", "b", "c"], 600_000);
            for (fragment, expected) in [(false, &[(3, false)][..]), (true, &[(2, true), (1, false)])] {
                let mut stream = Client::connect(server).await.watch().await.unwrap();
                stream.create(json!({ "range_end": END, "start_revision": 1, "fragment": fragment })).await;
                for part in expected {
                    let answer = stream.next().await;
                    assert_eq!((answer.events.len(), answer.fragment), *part);
                }
            }
        },
    );
}

#[test]
fn watches_of_a_stream_are_independent() {
    run(
        |_| (),
        async |server| {
            let oldest = server.set(&["a"], 1);
            server.fake.commit(Command::Compact { revision: oldest as u64 });
            let mut stream = Client::connect(server).await.watch().await.unwrap();
            assert_eq!(stream.create(json!({ "key": A, "watch_id": 1, "prev_kv": true })).await, 1);
            assert_eq!(stream.create(json!({ "key": A, "start_revision": 1 })).await, 0);
            assert_eq!(stream.next().await.compact_revision, oldest);
            assert!(stream.ask(json!({ "create_request": { "key": A, "watch_id": 1 } })).await.canceled);
            assert_eq!(stream.create(json!({ "key": A })).await, 2);
            stream.create(json!({ "key": A, "filters": ["NOPUT"] })).await;
            let canceled = stream.create(json!({ "key": A })).await;
            assert!(stream.ask(json!({ "cancel_request": { "watch_id": canceled } })).await.canceled);
            let current = server.set(&["a"], 1);
            let mut seen = [stream.next().await, stream.next().await]
                .map(|answer| (answer.watch_id, answer.events[0].prev_kv.is_some()));
            seen.sort_unstable();
            assert_eq!(seen, [(1, true), (2, false)]);
            assert_eq!(progress(&stream.ask(json!({ "progress_request": {} })).await), Some((-1, current)));
        },
    );
}
