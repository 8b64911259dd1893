//! Accepts connections on the Raft port, checks who calls, and passes requests to a [`PeerService`].
//!
//! Invariant: the appends of a connection reach the service in the order of arrival, and so do its snapshot chunks. Other
//! requests begin in that order, because the runtime has one thread. That keeps forwarded writes in order.

use std::future::{poll_fn, ready, Future};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures::StreamExt;
use tokio::sync::{mpsc, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::codec::FramedRead;
use vaultdb_kv::NodeId;

use super::connection_pool::ConnectionPool;
use super::etcd_peer::NO_MIXING;
use super::faults::PeerFaults;
use super::frame_codec::FrameCodec;
use super::hello::{self, FormAnswer, FormCall, Greeting, Hello, HelloAnswer, Refusal};
use super::link::{is_other_secret, member_name, Link, NEW_NODE};
use super::message::{self, Append, Reader, Request, Response, SnapshotChunk, Writer, SNAPSHOT_CHUNKS_MAX};
use super::peer_traffic::PeerTraffic;
use super::places::{Group, Place, Places};
use super::tcp::{Accept, Connection};
use crate::identity::Member;

/// Requests of one connection that are processed at once.
const REQUESTS_MAX: usize = 256;
const HELLO_MS_MAX: u64 = 2_000;
/// Only entries, writes and snapshots make a request larger than this.
const SMALL_REQUEST_BYTES_MAX: usize = 32 * 1024;

/// The connection that a request comes from.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    pub node: NodeId,
    /// Unique for each incoming connection.
    pub connection: u64,
}

pub trait PeerService: Send + Sync + 'static {
    fn me(&self) -> &Member;

    fn is_member(&self, node: NodeId) -> bool;

    fn was_removed(&self, node: NodeId) -> bool;

    /// A node of another cluster takes this one for its member. There is no hello if it has another cluster secret.
    fn called_by_other(&self, hello: Option<&Hello>);

    /// The answer to a node that belongs to no cluster.
    fn answer_newcomer(&self, call: FormCall) -> impl Future<Output = FormAnswer> + Send;

    /// Has begun the append when it returns; the future only waits for the result.
    fn append(self: Arc<Self>, append: Append)
        -> io::Result<impl Future<Output = Response> + Send + 'static>;

    /// Called for one chunk of a connection after the other.
    fn write_chunk(
        self: Arc<Self>,
        caller: Caller,
        chunk: SnapshotChunk,
    ) -> impl Future<Output = Response> + Send + 'static;

    /// Answers all other requests, many at once and in any order.
    fn answer(
        self: Arc<Self>,
        caller: Caller,
        request: Request,
    ) -> impl Future<Output = Response> + Send + 'static;

    /// More bytes of a large request have arrived, but not its end.
    fn received_part(&self, caller: Caller);

    fn disconnected(&self, caller: Caller);
}

pub async fn serve<S: PeerService>(
    service: Arc<S>,
    connections: Arc<ConnectionPool>,
    listener: Box<dyn Accept>,
) {
    let serve = |place, stream| serve_connection(service.clone(), connections.clone(), place, stream);
    accept(listener, serve).await;
}

/// Passes all connections to `serve`, and closes some when there are too many.
pub async fn accept<F: Future<Output = io::Result<()>> + Send + 'static>(
    mut listener: Box<dyn Accept>,
    serve: impl Fn(Place, Connection) -> F,
) {
    let places = Arc::new(Places::default());
    loop {
        match listener.accept().await {
            Ok(stream) => {
                let (place, displaced) = places.enter();
                let served = serve(place, stream);
                tokio::spawn(async move {
                    let ended = tokio::select! {
                        biased;
                        ended = served => ended,
                        _ = displaced => Err(io::Error::other("closed to make room for new connections")),
                    };
                    match ended {
                        Err(e) if e.kind() == io::ErrorKind::Unsupported => log::warn!(
                            "refused an HTTP request on the Raft port. If it comes from etcd: {NO_MIXING}"
                        ),
                        Err(e) => log::debug!("a connection to the Raft port ended: {e}"),
                        Ok(()) => {}
                    }
                });
                // The caller may have said hello already: then a crowd behind it cannot displace it.
                tokio::task::yield_now().await;
            }
            Err(e) => {
                // Most likely too many open files: wait for some to be closed.
                log::warn!("cannot accept a connection on the Raft port: {e}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Waits for the first message. With certificates, it comes from the node that it names.
pub async fn receive_greeting(
    link: &Link,
    place: Place,
    stream: Connection,
) -> io::Result<(Greeting, Reader, Writer)> {
    let codec = FrameCodec::incoming(place);
    let (Connection { read, mut write, .. }, peer) = link.accept(stream).await?;
    let mut reader = FramedRead::new(read, codec);
    let frame = reader.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
    let greeting: Greeting = hello::parse(&frame)?;
    if let Err(flaw) = peer.check_fit() {
        log::warn!("refused a peer: {flaw}");
        let refusal = Refusal { reason: flaw.to_string(), ..Refusal::default() };
        return hello::send(&mut write, &HelloAnswer::Refused(refusal)).await.and(Err(flaw));
    }
    match &greeting {
        Greeting::Hello(hello) => peer.check(&member_name(&hello.cluster_id, hello.from))?,
        Greeting::Form(_) => peer.check(NEW_NODE)?,
    }
    Ok((greeting, reader, write))
}

async fn serve_connection<S: PeerService>(
    service: Arc<S>,
    connections: Arc<ConnectionPool>,
    place: Place,
    stream: Connection,
) -> io::Result<()> {
    let number = place.number;
    let greeting = receive_greeting(&connections.link, place, stream);
    let greeted = timeout(Duration::from_millis(HELLO_MS_MAX), greeting).await?;
    if greeted.as_ref().is_err_and(is_other_secret) {
        service.called_by_other(None);
    }
    let (greeting, mut reader, mut writer) = greeted?;
    let hello = match greeting {
        Greeting::Hello(hello) => hello,
        Greeting::Form(call) => {
            return hello::send(&mut writer, &HelloAnswer::Form(service.answer_newcomer(call).await)).await;
        }
    };
    connections.faults.check(hello.from)?;
    // With the id 0, it only asks who is here.
    if hello.cluster_id != service.me().cluster_id && hello.to != 0 {
        service.called_by_other(Some(&hello));
    }
    let store = &connections.store;
    let answer = answer_hello(&*service, &connections, &hello);
    hello::send(&mut writer, &answer).await?;
    if let HelloAnswer::Refused(refusal) = answer {
        // A node that knows its cluster asks the members itself: anyone may call and claim anything.
        let is_new = !service.is_member(service.me().id);
        let is_own = hello.cluster_id == service.me().cluster_id;
        if is_new && is_own && !store.versions().support(hello.cluster_version) {
            connections.peers.record_other_version(hello.from, hello.cluster_version);
        }
        return Err(io::Error::other(format!("refused node {}: {}", hello.from, refusal.reason)));
    }
    if hello.from == service.me().id {
        return Err(io::Error::other("the caller claims to be this node"));
    }
    let is_member = service.is_member(hello.from);
    // A node that has just joined knows no members yet.
    if is_member || !service.is_member(service.me().id) {
        hello.ip.into_iter().for_each(|ip| connections.peers.record_ip(hello.from, ip));
    }
    reader.decoder_mut().identify(if is_member { Group::Member(hello.from) } else { Group::Stranger });
    let (answers, queue) = mpsc::channel(REQUESTS_MAX);
    let caller = Caller { node: hello.from, connection: number };
    let faults = connections.faults.clone();
    let traffic = connections.peers.traffic(caller.node);
    let session =
        Session { service, connections, caller, answers, permits: Arc::new(Semaphore::new(REQUESTS_MAX)) };
    tokio::select! {
        read = session.read_requests(&mut reader, &traffic) => read,
        written = write_answers(queue, caller.node, &faults, &traffic, &mut writer) => written,
    }
}

fn answer_hello(
    service: &impl PeerService,
    ConnectionPool { store, peers, .. }: &ConnectionPool,
    hello: &Hello,
) -> HelloAnswer {
    let answer = hello.answer(service.me(), store.versions(), store.applied().version);
    if !matches!(answer, HelloAnswer::Welcome { .. }) || !service.is_member(hello.from) {
        return answer;
    }
    let Some(original) = peers.find_original(hello.from, hello.addr.as_deref()) else { return answer };
    let reason = format!("node {} is still running at {original}", hello.from);
    HelloAnswer::Refused(Refusal { reason, original: Some(original), ..Refusal::default() })
}

struct Answer {
    /// When an injected delay allows it to be sent; `None` is at once.
    due: Option<Instant>,
    id: u64,
    response: Response,
}

async fn write_answers(
    mut queue: mpsc::Receiver<Answer>,
    to: NodeId,
    faults: &PeerFaults,
    traffic: &PeerTraffic,
    writer: &mut Writer,
) -> io::Result<()> {
    let mut out = Vec::new();
    let mut delayed = None;
    loop {
        let next = match delayed.take() {
            Some(delayed) => Some(delayed),
            None => queue.recv().await,
        };
        let Some(first) = next else { return Ok(()) };
        faults.wait(to, first.due).await;
        let mut next = Some(first);
        while let Some(Answer { id, response, .. }) = next {
            message::push_frame(&mut out, id, &response)?;
            next = if out.len() < message::WRITE_BYTES { queue.try_recv().ok() } else { None };
            if next.as_ref().is_some_and(|answer| faults.is_delayed(to, answer.due)) {
                delayed = next.take();
            }
        }
        faults.check(to)?;
        traffic.count_sent(out.len());
        message::write_out(writer, &mut out).await?;
        // Large answers are rare, unlike large appends.
        out.shrink_to(2 * message::WRITE_BYTES);
    }
}

/// Calls `on_part` whenever a large frame has grown.
async fn next_frame(reader: &mut Reader, on_part: impl Fn()) -> Option<io::Result<BytesMut>> {
    poll_fn(move |task| {
        let before = reader.read_buffer().len();
        let frame = reader.poll_next_unpin(task);
        if frame.is_pending() && reader.read_buffer().len() > before.max(SMALL_REQUEST_BYTES_MAX) {
            on_part();
        }
        frame
    })
    .await
}

struct Session<S: PeerService> {
    service: Arc<S>,
    connections: Arc<ConnectionPool>,
    caller: Caller,
    answers: mpsc::Sender<Answer>,
    permits: Arc<Semaphore>,
}

/// With the id of its request.
type Chunk = (u64, SnapshotChunk, OwnedSemaphorePermit);

impl<S: PeerService> Session<S> {
    async fn read_requests(&self, reader: &mut Reader, traffic: &PeerTraffic) -> io::Result<()> {
        let mut chunks = None;
        while let Some(frame) = next_frame(reader, || self.service.received_part(self.caller)).await {
            let frame = frame?;
            traffic.count_received(frame.len());
            let (id, request) = message::parse::<Request>(frame)?;
            if request.voter().is_some_and(|voter| voter != self.caller.node) {
                return Err(io::Error::other(format!(
                    "node {} sent the vote of another node",
                    self.caller.node
                )));
            }
            self.connections.faults.check(self.caller.node)?;
            self.connections.peers.record_contact(self.caller.node);
            traffic.record_call();
            let permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
            // The connection stays open, so that the node learns why, and gets the answer to its own removal.
            if !matches!(request, Request::GetMembership) && self.service.was_removed(self.caller.node) {
                let reason = format!("node {} was removed from the cluster", self.caller.node);
                self.answer(id, permit, ready(Response::Refused(reason)));
                continue;
            }
            match request {
                Request::Append(append) => {
                    let result = self.service.clone().append(append)?;
                    self.answer(id, permit, result);
                }
                Request::SnapshotChunk(chunk) => {
                    // When the queue is full, nothing more is read from this connection.
                    let chunks = chunks.get_or_insert_with(|| self.write_chunks());
                    if chunks.send((id, chunk, permit)).await.is_err() {
                        return Err(io::Error::other("snapshot chunks are no longer written"));
                    }
                }
                other => self.answer(id, permit, self.service.clone().answer(self.caller, other)),
            }
        }
        Ok(())
    }

    fn write_chunks(&self) -> mpsc::Sender<Chunk> {
        let (sender, mut chunks) = mpsc::channel::<Chunk>(SNAPSHOT_CHUNKS_MAX);
        let service = self.service.clone();
        let answers = self.answers.clone();
        let caller = self.caller;
        let faults = self.connections.faults.clone();
        tokio::spawn(async move {
            while let Some((id, chunk, permit)) = chunks.recv().await {
                let response = service.clone().write_chunk(caller, chunk).await;
                let due = faults.due(caller.node);
                // If the connection is gone, the peer counts the chunk as lost.
                drop(answers.send(Answer { due, id, response }).await);
                drop(permit);
            }
        });
        sender
    }

    fn answer(
        &self,
        id: u64,
        permit: OwnedSemaphorePermit,
        response: impl Future<Output = Response> + Send + 'static,
    ) {
        let answers = self.answers.clone();
        let to = self.caller.node;
        let faults = self.connections.faults.clone();
        tokio::spawn(async move {
            let response = response.await;
            let due = faults.due(to);
            // If the connection is gone, the peer counts the request as lost.
            drop(answers.send(Answer { due, id, response }).await);
            drop(permit);
        });
    }
}

impl<S: PeerService> Drop for Session<S> {
    fn drop(&mut self) {
        self.service.disconnected(self.caller);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn only_new_bytes_of_a_large_frame_count_as_a_part() -> io::Result<()> {
        let (near, mut far) = tokio::io::duplex(100_000);
        let mut reader = Reader::new(Box::new(near), FrameCodec::outgoing());
        far.write_u32(60_000).await?;
        for (bytes, is_part, is_whole) in
            [(20_000, false, false), (20_000, true, false), (0, false, false), (20_000, false, true)]
        {
            far.write_all(&vec![0; bytes]).await?;
            let was_called = Cell::new(false);
            let frame = next_frame(&mut reader, || was_called.set(true)).now_or_never();
            assert_eq!((was_called.get(), frame.is_some()), (is_part, is_whole));
        }
        Ok(())
    }
}
