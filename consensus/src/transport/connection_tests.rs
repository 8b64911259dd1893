//! Behaviour of a connection under faults.

#![allow(clippy::unwrap_used)]

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use vaultdb_kv::{FaultKind, Faults, Versions};
use vaultdb_storage::StoreOptions;

use super::*;
use crate::transport::message::SnapshotChunk;

const PIPE_BYTES: usize = 4096;
const LIMIT: Duration = Duration::from_secs(60);

/// A peer that can be dialled once.
struct OnePeer(parking_lot::Mutex<Option<DuplexStream>>);

impl Dial for OnePeer {
    fn dial<'a>(&'a self, _: &'a str) -> BoxFuture<'a, std::io::Result<Connection>> {
        Box::pin(async move {
            let stream = self.0.lock().take().ok_or(std::io::ErrorKind::ConnectionRefused)?;
            let (read, write) = tokio::io::split(stream);
            Ok(Connection { read: Box::new(read), write: Box::new(write), ip: None })
        })
    }
}

/// A connection that has said hello, and its other end.
async fn connected(faults: &Arc<Faults>, silence_max: Duration) -> (PeerConnection, DuplexStream) {
    let (near, mut far) = tokio::io::duplex(PIPE_BYTES);
    let peers = PeerFaults::new(faults.clone());
    peers.set_names(|id| Some(format!("node{id}")));
    let versions = Versions::of_this_build();
    let route = Route {
        hello: Hello {
            versions,
            cluster_version: 1,
            cluster_id: "c".into(),
            from: 1,
            to: 2,
            ip: None,
            addr: None,
        },
        store: Arc::new(StateMachine::in_memory(StoreOptions::default())),
        addr: "there".into(),
        link: Link::Plain,
        peers: Arc::default(),
        silence_max,
        faults: Arc::new(peers),
    };
    let dialler = Arc::new(OnePeer(parking_lot::Mutex::new(Some(near))));
    let peer = PeerConnection::open(&Handle::current(), dialler, route);
    // The call makes it dial.
    let first = tokio::spawn(peer.call(Request::Ping));
    read_frame(&mut far).await;
    let welcome = hello::encode(&HelloAnswer::Welcome { version: 1, versions, addr: None }).unwrap();
    far.write_all(&welcome).await.unwrap();
    let id = read_request(&mut far).await;
    answer(&mut far, id).await;
    first.await.unwrap().unwrap();
    (peer, far)
}

/// The id of the next request.
async fn read_request(far: &mut DuplexStream) -> u64 {
    u64::from_le_bytes(read_frame(far).await[..8].try_into().unwrap())
}

async fn read_frame(far: &mut DuplexStream) -> Vec<u8> {
    let length = far.read_u32().await.unwrap() as usize;
    let mut frame = vec![0; length];
    far.read_exact(&mut frame).await.unwrap();
    frame
}

async fn answer(far: &mut DuplexStream, id: u64) {
    let mut out = Vec::new();
    message::push_frame(&mut out, id, &Response::Done).unwrap();
    far.write_all(&out).await.unwrap();
}

/// A peer that stops reading delays a call no longer than its connection allows.
#[tokio::test]
async fn peer_that_reads_nothing_is_given_up() {
    let (peer, far) = connected(&Arc::default(), Duration::from_millis(100)).await;
    let data = vec![0; 4 * PIPE_BYTES].into();
    let chunk = SnapshotChunk { file: 0, offset: 0, data, crc32: 0 };
    // Half of what a write may take on any connection, see `message`.
    let limit = Duration::from_millis(2_500);
    let answer = timeout(limit, peer.call(Request::SnapshotChunk(chunk))).await.expect("given up");
    assert!(matches!(&answer, Err(CallError::Lost(why)) if why.contains("read nothing")), "{answer:?}");
    drop(far);
}

/// The time in which no answer was due is no silence, however many calls end it.
#[tokio::test]
async fn calls_after_an_idle_time_are_not_given_up() {
    let silence_max = Duration::from_millis(500);
    let (peer, _far) = connected(&Arc::default(), silence_max).await;
    tokio::time::sleep(silence_max).await;
    let [first, _second] = [peer.call(Request::Ping), peer.call(Request::Ping)];
    let ended = timeout(silence_max / 10, first).await;
    assert!(ended.is_err(), "still awaited, not {ended:?}");
}

/// While a peer's traffic is dropped, nothing is sent to it and answers that arrive nevertheless are ignored.
#[tokio::test]
async fn dropped_peer_gets_and_sends_nothing() {
    let faults = Arc::new(Faults::default());
    let (peer, mut far) = connected(&faults, LIMIT).await;
    let call = tokio::spawn(peer.call(Request::Ping));
    let id = read_request(&mut far).await;
    faults.inject(FaultKind::PeerDrop { peer: Some("node2".into()) }, LIMIT);
    answer(&mut far, id).await;
    let lost = timeout(LIMIT, call).await.expect("an end").unwrap();
    assert!(matches!(&lost, Err(CallError::Lost(why)) if why.contains("injected")), "{lost:?}");
    let refused = timeout(LIMIT, peer.call(Request::Ping)).await.expect("an end");
    assert!(matches!(&refused, Err(CallError::NotSent(why)) if why.contains("injected")), "{refused:?}");
    assert_eq!(far.read(&mut [0]).await.unwrap(), 0, "nothing was sent");
}

/// Delayed requests keep their order and are sent at once when the delay is cleared; answers still arrive meanwhile.
#[tokio::test]
async fn delayed_requests_keep_their_order() {
    let faults = Arc::new(Faults::default());
    let (peer, mut far) = connected(&faults, LIMIT).await;
    let before = tokio::spawn(peer.call(Request::Ping));
    let id = read_request(&mut far).await;
    faults.inject(FaultKind::PeerDelay { peer: None, delay: LIMIT * 5 }, LIMIT * 5);
    let calls = [peer.call(Request::Ping), peer.call(Request::Ping)].map(tokio::spawn);
    answer(&mut far, id).await;
    timeout(LIMIT, before).await.expect("answered").unwrap().unwrap();
    let early = timeout(Duration::from_millis(50), far.read_u8()).await;
    assert!(early.is_err(), "delayed, not {early:?}");
    faults.clear(None);
    for expected in [id + 1, id + 2] {
        assert_eq!(timeout(LIMIT, read_request(&mut far)).await.expect("sent"), expected);
        answer(&mut far, expected).await;
    }
    for call in calls {
        timeout(LIMIT, call).await.expect("answered").unwrap().unwrap();
    }
}
