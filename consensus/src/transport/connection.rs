//! An outgoing connection to one peer. It is dialled when there is something to send, and carries many requests at once.
//!
//! Invariant: requests are sent in the order of the calls of [`PeerConnection::call`].

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use futures::StreamExt;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout, Instant};
use tokio_util::codec::FramedRead;
use vaultdb_kv::NodeId;
use vaultdb_storage::StateMachine;

use super::faults::PeerFaults;
use super::frame_codec::FrameCodec;
use super::hello::{self, Greeting, Hello, HelloAnswer};
use super::link::{member_name, Link, Peer};
use super::message::{self, Reader, Request, Response, Writer};
use super::peer_table::PeerTable;
use super::peer_traffic::PeerTraffic;
use super::tcp::{Connection, Dial};
use crate::tasks::spawn_on;

/// Requests that may wait to be sent.
const QUEUE_MAX: usize = 4096;
/// Time to connect and be accepted, for each address of the peer.
pub const DIAL_MS_MAX: u64 = 1_000;

/// Why a call got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// Nothing of the request was sent.
    #[error("not reached: {0}")]
    NotSent(String),
    /// The request was sent, at least in part: the peer may have acted on it.
    #[error("lost: {0}")]
    Lost(String),
}

impl CallError {
    pub fn late(limit: Duration) -> Self {
        CallError::Lost(format!("no response within {limit:?}"))
    }

    pub fn unexpected(response: Response) -> Self {
        CallError::Lost(match response {
            Response::Refused(reason) => reason,
            other => format!("unexpected response {other:?}"),
        })
    }
}

/// Waits for an answer, but not longer than `limit`.
pub async fn answer_within(
    limit: Duration,
    call: impl Future<Output = Result<Response, CallError>>,
) -> Result<Response, CallError> {
    timeout(limit, call).await.map_err(|_| CallError::late(limit))?
}

struct Call {
    /// When an injected delay allows it to be sent; `None` is at once.
    due: Option<StdInstant>,
    request: Request,
    caller: Caller,
}

struct Caller {
    answer: oneshot::Sender<Result<Response, CallError>>,
    /// When it was queued, if the request is a heartbeat. Its round trip also counts if the caller has given up.
    heartbeat_at: Option<StdInstant>,
}

/// A handle to the task that owns the connection; the task ends with the last handle.
#[derive(Clone)]
pub struct PeerConnection {
    calls: mpsc::Sender<Call>,
    to: NodeId,
    faults: Arc<PeerFaults>,
}

pub struct Route {
    pub hello: Hello,
    /// Knows the current cluster version.
    pub store: Arc<StateMachine>,
    /// Dialled after all addresses that are known to be better.
    pub addr: String,
    pub link: Link,
    pub peers: Arc<PeerTable>,
    /// The connection is closed if the peer sends no answer, or reads nothing, for this long.
    pub silence_max: Duration,
    pub faults: Arc<PeerFaults>,
}

impl PeerConnection {
    /// The connection lives on `runtime`.
    pub fn open(runtime: &Handle, dialler: Arc<dyn Dial>, route: Route) -> PeerConnection {
        let (calls, queue) = mpsc::channel(QUEUE_MAX);
        let to = route.hello.to;
        let faults = route.faults.clone();
        let traffic = route.peers.traffic(to);
        let task = ConnectionTask { dialler, route, traffic, queue, delayed: None, out: Vec::new() };
        spawn_on(runtime, task.run());
        PeerConnection { calls, to, faults }
    }

    /// Queues the request at once; the future only waits for the answer.
    pub fn call(&self, request: Request) -> impl Future<Output = Result<Response, CallError>> + Send + use<> {
        let (answer, answered) = oneshot::channel();
        let due = self.faults.due(self.to);
        let heartbeat_at = matches!(request, Request::Heartbeat(_)).then(StdInstant::now);
        let queued = self.calls.try_send(Call { due, request, caller: Caller { answer, heartbeat_at } });
        async move {
            if queued.is_err() {
                return Err(CallError::NotSent("the queue to the peer is full".into()));
            }
            answered.await.unwrap_or_else(|_| Err(CallError::Lost("the connection's task ended".into())))
        }
    }
}

/// Dials and sends the first message. Returns its answer.
pub async fn greet(
    dialler: &dyn Dial,
    link: &Link,
    addr: &str,
    mut greeting: Greeting,
) -> io::Result<(HelloAnswer, Peer, Reader, Writer)> {
    let (connection, own_ip) = dialler.dial_with_own_ip(addr).await?;
    if let Greeting::Hello(hello) = &mut greeting {
        hello.ip = own_ip;
    }
    let (Connection { read, mut write, .. }, peer) = link.connect(connection, addr).await?;
    peer.check_fit()?;
    let mut reader = FramedRead::new(read, FrameCodec::outgoing());
    hello::send(&mut write, &greeting).await?;
    let frame = reader.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
    Ok((hello::parse(&frame)?, peer, reader, write))
}

/// The answers that are awaited, by request id.
type Waiting = HashMap<u64, Caller>;

struct ConnectionTask {
    dialler: Arc<dyn Dial>,
    route: Route,
    traffic: Arc<PeerTraffic>,
    queue: mpsc::Receiver<Call>,
    /// Taken from the queue, and not due yet.
    delayed: Option<Call>,
    /// Frames for the next write; empty between calls of `write`.
    out: Vec<u8>,
}

impl ConnectionTask {
    async fn run(mut self) {
        while let Some(first) = self.next_call().await {
            match self.dial_any().await {
                Ok((reader, writer)) => self.serve(first, reader, writer).await,
                Err(error) => self.fail_queued(first, &error),
            }
        }
    }

    async fn next_call(&mut self) -> Option<Call> {
        match self.delayed.take() {
            Some(delayed) => Some(delayed),
            None => self.queue.recv().await,
        }
    }

    fn is_delayed(&self, call: &Call) -> bool {
        self.route.faults.is_delayed(self.route.hello.to, call.due)
    }

    async fn dial_any(&self) -> Result<(Reader, Writer), String> {
        let Route { hello: Hello { to, .. }, addr, peers, faults, .. } = &self.route;
        faults.check(*to).map_err(|e| e.to_string())?;
        let mut reasons = Vec::new();
        for addr in peers.candidates(*to, addr) {
            match timeout(Duration::from_millis(DIAL_MS_MAX), self.dial(&addr)).await {
                Ok(Ok(connection)) => {
                    peers.record_connected(*to, &addr);
                    return Ok(connection);
                }
                Ok(Err(e)) => reasons.push(format!("{addr}: {e}")),
                Err(_) => reasons.push(format!("{addr}: no response within {DIAL_MS_MAX} ms")),
            }
        }
        Err(reasons.join("; "))
    }

    async fn dial(&self, addr: &str) -> io::Result<(Reader, Writer)> {
        let Route { hello, store, link, peers, .. } = &self.route;
        let hello = Hello { cluster_version: store.applied().version, ..hello.clone() };
        let greeting = Greeting::Hello(hello.clone());
        let (answer, peer, reader, writer) = greet(&*self.dialler, link, addr, greeting).await?;
        match answer {
            HelloAnswer::Welcome { versions, addr: own_addr, .. } => {
                peer.check(&member_name(&hello.cluster_id, hello.to))?;
                versions.check_peer().map_err(io::Error::other)?;
                if let Some(original) = peers.find_original(hello.to, own_addr.as_deref()) {
                    return Err(io::Error::other(format!("the node is still running at {original}")));
                }
                peers.record_versions(hello.to, versions);
                Ok((reader, writer))
            }
            HelloAnswer::Refused(refusal) => {
                if let Some(original) = refusal.original {
                    peers.record_refusal_as_copy(hello.to, original);
                }
                if refusal.is_repairing {
                    peers.record_repair(hello.to);
                }
                match refusal.cluster_id {
                    Some(other) if other != hello.cluster_id => peers.record_other_cluster(addr, &other),
                    Some(_) if !hello.versions.support(refusal.cluster_version) => {
                        peers.record_other_version(hello.to, refusal.cluster_version);
                    }
                    Some(_) | None => {}
                }
                Err(io::Error::other(format!("refused: {}", refusal.reason)))
            }
            HelloAnswer::Form(_) => Err(io::Error::other("it belongs to no cluster")),
        }
    }

    /// Fails all queued calls at once, so that their callers can decide on a retry.
    fn fail_queued(&mut self, first: Call, error: &str) {
        log::warn!("cannot connect to {}: {error}", self.route.peers.name(self.route.hello.to));
        let mut next = Some(first);
        while let Some(call) = next {
            self.traffic.count_failures(1);
            // A caller that has given up needs no answer. This holds for every such send below.
            drop(call.caller.answer.send(Err(CallError::NotSent(error.to_owned()))));
            next = self.delayed.take().or_else(|| self.queue.try_recv().ok());
        }
    }

    /// Uses one connection until it breaks; then all requests without an answer are lost.
    async fn serve(&mut self, first: Call, mut reader: Reader, mut writer: Writer) {
        // A connection that broke during a write may have left frames.
        self.out.clear();
        let mut waiting = Waiting::new();
        let mut next_id = 1;
        let mut next = Some(first);
        let mut last_answer = Instant::now();
        // This timer may fire early, and is moved only then. That saves each call a timer.
        let mut silence_check = pin!(sleep(self.route.silence_max));
        let reason = loop {
            if let Some(call) = next.take() {
                let was_idle = waiting.is_empty();
                if self.is_delayed(&call) {
                    self.delayed = Some(call);
                } else if let Err(e) = self.write(call, &mut next_id, &mut waiting, &mut writer).await {
                    break e.to_string();
                }
                if was_idle {
                    last_answer = Instant::now();
                }
            }
            let faults = &*self.route.faults;
            let to = self.route.hello.to;
            let delayed = self.delayed.as_ref();
            let due = delayed.and_then(|call| call.due);
            tokio::select! {
                call = self.queue.recv(), if delayed.is_none() => match call {
                    Some(call) => next = Some(call),
                    None => break "closed".into(),
                },
                () = faults.wait(to, due), if delayed.is_some() => next = self.delayed.take(),
                frame = reader.next() => match self.receive(frame, &mut waiting) {
                    Ok(()) => last_answer = Instant::now(),
                    Err(e) => break e.to_string(),
                },
                () = &mut silence_check => match self.check_silence(&mut waiting, last_answer) {
                    Some(next_check) => {
                        silence_check.as_mut().reset(next_check);
                        // Large appends have reused the buffer since the last check.
                        self.out.shrink_to(message::WRITE_BYTES);
                    }
                    None => break format!("silent for {:?}", self.route.silence_max),
                },
            }
        };
        self.traffic.count_failures(waiting.len());
        for Caller { answer, .. } in waiting.into_values() {
            drop(answer.send(Err(CallError::Lost(reason.clone()))));
        }
    }

    /// Returns the time of the next check, or `None` if a caller has waited too long for any answer.
    fn check_silence(&self, waiting: &mut Waiting, last_answer: Instant) -> Option<Instant> {
        let now = Instant::now();
        let silent_at = last_answer + self.route.silence_max;
        if now < silent_at {
            return Some(silent_at);
        }
        let unanswered = waiting.len();
        waiting.retain(|_, caller| !caller.answer.is_closed());
        self.traffic.count_failures(unanswered - waiting.len());
        waiting.is_empty().then(|| now + self.route.silence_max)
    }

    fn receive(&self, frame: Option<io::Result<bytes::BytesMut>>, waiting: &mut Waiting) -> io::Result<()> {
        let closed = || io::Error::other("closed by the peer");
        let frame = frame.ok_or_else(closed)?.map_err(|e| match e.kind() {
            // With TLS.
            io::ErrorKind::UnexpectedEof => closed(),
            _ => e,
        })?;
        self.route.faults.check(self.route.hello.to)?;
        self.route.peers.record_contact(self.route.hello.to);
        self.traffic.count_received(frame.len());
        let (id, response) = message::parse::<Response>(frame)?;
        if let Some(Caller { answer, heartbeat_at }) = waiting.remove(&id) {
            if let Some(at) = heartbeat_at {
                self.traffic.record_round_trip(at.elapsed());
            }
            drop(answer.send(Ok(response)));
        }
        Ok(())
    }

    /// Sends the call and all that are queued behind it, with as few writes as possible.
    async fn write(
        &mut self,
        call: Call,
        next_id: &mut u64,
        waiting: &mut Waiting,
        writer: &mut Writer,
    ) -> io::Result<()> {
        let mut next = Some(call);
        while let Some(Call { request, caller, .. }) = next {
            waiting.insert(*next_id, caller);
            let before = self.out.len();
            message::push_frame(&mut self.out, *next_id, &request)?;
            self.route.faults.check_size(self.out.len() - before)?;
            *next_id += 1;
            next = self.queue.try_recv().ok();
            if next.as_ref().is_some_and(|call| self.is_delayed(call)) {
                self.delayed = next.take();
            }
            if next.is_none() || self.out.len() >= message::WRITE_BYTES {
                self.route.faults.check(self.route.hello.to)?;
                self.traffic.count_sent(self.out.len());
                let limit = self.route.silence_max;
                let written = timeout(limit, message::write_out(writer, &mut self.out)).await;
                let stuck = || io::Error::new(io::ErrorKind::TimedOut, format!("read nothing for {limit:?}"));
                written.map_err(|_| stuck())??;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
