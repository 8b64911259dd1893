//! Failover, retries and outcomes, with servers that give scripted answers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use vaultdb_client::{Cluster, Options, WatchOptions, WriteError};

/// Status and body.
type Answer = (u16, &'static str);

const DONE: Answer = (200, r#"{"revision":7}"#);
const FORBIDDEN: Answer = (403, r#"{"code":"forbidden","detail":""}"#);
const CHANGED: Answer = (412, r#"{"code":"precondition_failed","detail":""}"#);
const OVERLOADED: Answer = (429, r#"{"code":"overloaded","detail":""}"#);
const NO_LEADER: Answer = (503, r#"{"code":"no_leader","detail":""}"#);
const FOLLOWING: Answer = (409, r#"{"code":"following","detail":""}"#);
const TIEBREAKER: Answer = (503, r#"{"code":"tiebreaker","detail":""}"#);
const UNKNOWN: Answer = (504, r#"{"code":"outcome_unknown","detail":""}"#);
const OF_PROXY: Answer = (503, "upstream reset");
const DISCONNECT: Answer = (0, "");
const NOBODY: &str = "127.0.0.1:1";

struct Server {
    address: String,
    /// Of all requests but probes.
    heads: Arc<Mutex<Vec<String>>>,
}

/// Gives these answers in turn, then the last one again, to requests without a body.
async fn serve(answers: &[Answer]) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server { address: listener.local_addr().unwrap().to_string(), heads: Arc::default() };
    let (answers, heads) = (answers.to_vec(), server.heads.clone());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            let (status, body) = if head.starts_with("GET /livez") {
                DONE
            } else {
                let mut heads = heads.lock();
                heads.push(head);
                answers[heads.len().min(answers.len()) - 1]
            };
            if (status, body) != DISCONNECT {
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                stream
                    .write_all(format!("{head}\r\nVault-Revision: 1\r\n\r\n{body}").as_bytes())
                    .await
                    .unwrap();
            }
        }
    });
    server
}

impl Server {
    fn idempotency_keys(&self) -> Vec<String> {
        let key =
            |head: &String| head.lines().find(|line| line.starts_with("idempotency-key")).unwrap().into();
        self.heads.lock().iter().map(key).collect()
    }
}

fn cluster(endpoints: &[&str]) -> Cluster {
    Cluster::new(endpoints.iter().copied(), Options::default()).unwrap()
}

#[tokio::test]
async fn all_attempts_of_a_write_have_one_idempotency_key() {
    let (a, b) = (serve(&[DISCONNECT, OVERLOADED]).await, serve(&[UNKNOWN, DONE]).await);
    let cluster = cluster(&[NOBODY, &a.address, &b.address]);
    assert_eq!(cluster.put("k", "").await, Ok(7));
    let keys = [a.idempotency_keys(), b.idempotency_keys()].concat();
    assert_eq!(keys, vec![keys[0].clone(); 4]);

    // The next write, which may run in a task, has another key and goes to the node that answered.
    assert_eq!(tokio::spawn(async move { cluster.put("k", "").await }).await.unwrap(), Ok(7));
    assert_eq!(a.idempotency_keys().len(), 2);
    assert_ne!(b.idempotency_keys()[2], keys[0]);
}

#[tokio::test]
async fn a_later_refusal_never_hides_an_unknown_outcome() {
    for first in [DISCONNECT, UNKNOWN, OF_PROXY, (200, "<html>")] {
        for second in [FORBIDDEN, CHANGED] {
            let (a, b) = (serve(&[first]).await, serve(&[second]).await);
            let result = cluster(&[&a.address, &b.address]).put("k", "").await;
            assert!(matches!(result, Err(WriteError::Unknown(_))), "{first:?}, {second:?}: {result:?}");
        }
    }
}

#[tokio::test]
async fn a_write_that_every_node_refused_is_not_applied() {
    let node = serve(&[NO_LEADER, FORBIDDEN, CHANGED, NO_LEADER]).await;
    let result = cluster(&[NOBODY, &node.address]).put("k", "").await;
    assert!(matches!(&result, Err(WriteError::NotApplied(e)) if e.code() == Some("forbidden")), "{result:?}");
    let result = cluster(&[&node.address]).put("k", "").await;
    assert!(matches!(result, Err(WriteError::ConditionFailed(_))), "{result:?}");
    let options = Options { timeout: Duration::from_millis(200), ..Options::default() };
    let result = Cluster::new([&node.address], options).unwrap().put("k", "").await;
    assert!(matches!(&result, Err(WriteError::NotApplied(e)) if e.code() == Some("no_leader")), "{result:?}");
}

#[tokio::test]
async fn a_sign_in_waits_out_an_outage_and_never_makes_an_outcome_unknown() {
    const SESSION: Answer = (200, r#"{"token":"t"}"#);
    const ENDED: Answer = (401, r#"{"code":"unauthenticated","detail":""}"#);
    let node = serve(&[NO_LEADER, SESSION, ENDED, SESSION, DONE, ENDED, UNKNOWN, ENDED]).await;
    let cluster = cluster(&[&node.address]).with_password("ada", "secret");
    assert_eq!(cluster.put("k", "").await, Ok(7));
    let result = cluster.put("k", "").await;
    assert!(matches!(result, Err(WriteError::NotApplied(_))), "{result:?}");
    assert_eq!(node.heads.lock().iter().filter(|head| head.starts_with("PUT")).count(), 3);
}

#[tokio::test]
async fn a_tiebreaker_is_skipped_and_a_standby_is_asked_once() {
    let (tiebreaker, node) = (serve(&[TIEBREAKER]).await, serve(&[DONE]).await);
    assert_eq!(cluster(&[&tiebreaker.address, &node.address]).put("k", "").await, Ok(7));
    for (answer, code) in [(TIEBREAKER, "tiebreaker"), (FOLLOWING, "following")] {
        let node = serve(&[answer, DONE]).await;
        let result = cluster(&[&node.address]).put("k", "").await;
        assert!(matches!(&result, Err(WriteError::NotApplied(e)) if e.code() == Some(code)), "{result:?}");
    }
}

#[tokio::test]
async fn a_node_that_hangs_gets_no_write() {
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = serve(&[CHANGED]).await;
    let result = cluster(&[&hanging.local_addr().unwrap().to_string(), &node.address]).put("k", "").await;
    assert!(matches!(result, Err(WriteError::ConditionFailed(_))), "{result:?}");
    let mut sent = String::new();
    BufReader::new(hanging.accept().await.unwrap().0).read_line(&mut sent).await.unwrap();
    assert_eq!(sent, "GET /livez HTTP/1.1\r\n");
}

#[tokio::test]
async fn a_write_without_idempotency_key_is_not_repeated_after_an_unknown_outcome() {
    let node = serve(&[NO_LEADER, UNKNOWN, DONE]).await;
    let result = cluster(&[&node.address]).revoke_token("t").await;
    assert!(matches!(result, Err(WriteError::Unknown(_))), "{result:?}");
}

#[tokio::test]
async fn an_answer_of_another_kind_of_server_is_neither_a_value_nor_an_absent_key() {
    for answer in [(404, "not found"), (200, "<html>")] {
        let other = serve(&[answer]).await;
        assert!(cluster(&[&other.address]).get("k").await.is_err(), "{answer:?}");
    }
}

#[tokio::test]
async fn a_watch_resumes_before_a_revision_that_was_cut_off() {
    const WHOLE: &str = "event: progress\ndata: {}\nid: 5\n\nevent: delete\ndata: {\"key\":\"a\"}\n\n\
        event: delete\ndata: {\"key\":\"b\"}\nid: 67\n\n";
    let cut_off = (200, WHOLE.strip_suffix("7\n\n").unwrap());
    let (a, b) = (serve(&[cut_off, FORBIDDEN]).await, serve(&[(200, WHOLE)]).await);
    let mut watch = cluster(&[&a.address, &b.address]).watch("", WatchOptions::default()).await.unwrap();
    assert_eq!((watch.next().await.unwrap().len(), watch.revision()), (2, 67));
    assert!(b.heads.lock()[0].contains("&since=5&"));
    let refused = tokio::spawn(async move { watch.next().await }).await.unwrap();
    assert_eq!(refused.unwrap_err().code(), Some("forbidden"));
}

#[tokio::test]
async fn a_watch_gives_up_on_streams_that_always_break() {
    let node =
        serve(&[(200, "event: error\ndata: {\"status\":500,\"code\":\"internal\",\"detail\":\"\"}\n\n")])
            .await;
    let mut watch = cluster(&[&node.address]).watch_key("a", WatchOptions::default()).await.unwrap();
    assert_eq!(watch.next().await.unwrap_err().code(), Some("internal"));
}

/// The second node serves one page from its history, which is then compacted.
#[tokio::test]
async fn a_listing_returns_to_the_node_with_its_view() {
    let first_page = (200, r#"{"items":[{"key":"a"}],"next":"after-a","revision":7}"#);
    let second_page = (200, r#"{"items":[{"key":"b"}],"next":"after-b","revision":7}"#);
    let last_page = (200, r#"{"items":[{"key":"c"}],"next":null,"revision":7}"#);
    let expired = (410, r#"{"code":"cursor_expired","detail":""}"#);
    let compacted = (410, r#"{"code":"compacted","detail":""}"#);
    let with_view = serve(&[first_page, DISCONNECT, last_page]).await;
    let other = serve(&[second_page, expired, compacted]).await;

    let mut listing = cluster(&[&with_view.address, &other.address]).list_keys("").await.unwrap();
    for key in ["a", "b", "c"] {
        assert_eq!(listing.next_page().await.unwrap().unwrap()[0].key, key);
    }
    assert_eq!(listing.next_page().await, Ok(None));
    assert_eq!(other.heads.lock().len(), 3);
    assert!(with_view.heads.lock()[2].contains("cursor=after-b"));
}
