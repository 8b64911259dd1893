//! Carries openraft's calls to peers: appends, heartbeats, votes and snapshots.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{stream, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use vaultdb_kv::disk::snapshot_cost;
use vaultdb_kv::{Backoff, Histogram, NodeId};
use vaultdb_storage::log::Payload;
use vaultdb_storage::{Snapshot, Vote};

use super::acknowledged::{refuse_conflict, Acknowledged};
use super::append_stream::{is_current, paced, Merged};
use super::log_storage::READ_BYTES_MAX;
use super::pacing::Pacing;
use super::rpc::{
    answer_in, append, append_answer, append_result, rpc_error, streaming_error, unexpected, within, Rpc,
};
use super::type_config::{
    index_of, log_id, raft_log_id, raft_vote, vote, RaftSnapshot, RaftVote, TypeConfig,
};
use crate::log_entry::PeerNode;
use crate::snapshot::send::{self, SendLimit, STEP_MAX};
use crate::snapshot::transfers::Transfers;
use crate::transport::connection::{CallError, PeerConnection};
use crate::transport::connection_pool::{ConnectionPool, Traffic};
use crate::transport::message::{AppendAnswer, Request, Response, SnapshotBegin, VoteCall};
use crate::transport::peer_table::PeerTable;

/// The time that a peer's disk may take for an append or a vote. The peer's log waits equally long for its disk before it fails.
const DISK_MS_MAX: u64 = 10_000;
/// The limit on appends in flight to a peer, however small they are. A peer processes 256 requests of a connection at once.
const SMALL_APPENDS_MAX: usize = 192;
/// The response to a heartbeat may take this many heartbeat intervals. Until then, openraft sends this peer no further heartbeat.
const HEARTBEAT_INTERVALS_MAX: u32 = 3;
/// A peer that has refused a snapshot is offered one again after this pause.
const REFUSED_SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A peer must respond to a ping within this time before a snapshot is sent to it.
const PING_MS_MAX: u64 = 1_000;
/// These pauses separate the attempts to reach a peer.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

#[derive(Clone)]
pub struct Network {
    pub connections: Arc<ConnectionPool>,
    /// The round-trip times of heartbeats, which do not wait for the follower's disk.
    pub round_trips: Arc<Histogram>,
    pub transfers: Arc<Transfers>,
    pub snapshot_limit: SendLimit,
    pub pacing: Arc<Pacing>,
    pub acknowledged: Arc<Acknowledged>,
    pub appends_in_flight_max: usize,
}

/// openraft's client for one peer and one kind of traffic.
pub struct Peer {
    network: Network,
    connection: PeerConnection,
    traffic: Traffic,
    to: NodeId,
    addr: String,
}

impl Network {
    fn peer(&self, to: NodeId, node: &PeerNode, traffic: Traffic) -> Peer {
        let addr = node.addr.raft.clone();
        Peer {
            connection: self.connections.get(to, &addr, traffic),
            network: self.clone(),
            traffic,
            to,
            addr,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, node: &PeerNode) -> Peer {
        self.peer(target, node, Traffic::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &PeerNode) -> Peer {
        self.peer(target, node, Traffic::Control)
    }
}

/// Sends heartbeats, and awaits none for longer than `limit`.
fn heartbeats<'s, S>(
    connection: PeerConnection,
    network: Network,
    to: NodeId,
    limit: Duration,
    input: S,
) -> BoxStream<'s, Rpc<AppendResult<TypeConfig>>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    Box::pin(input.then(move |rpc| {
        let prev = rpc.prev_log_id;
        let sent = Instant::now();
        let round_trips = network.round_trips.clone();
        let peers = network.connections.peers.clone();
        let call = connection.call(Request::Heartbeat(append(rpc)));
        async move {
            let response = append_answer(limit, call).await?;
            round_trips.record(sent.elapsed());
            refuse_conflict(&peers, to, append_result(response, prev, prev)?)
        }
    }))
}

/// Sends the appends as they come, and returns their results in the same order. Fails once the peer needs a snapshot.
fn pipeline<'s, S>(
    connection: PeerConnection,
    network: Network,
    to: NodeId,
    input: S,
) -> BoxStream<'s, Rpc<AppendResult<TypeConfig>>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let appends = paced(input, network.pacing.clone(), to, network.appends_in_flight_max);
    let responses = appends.map(move |(Merged { rpc, stands_for_two }, mut room)| {
        let prev = rpc.prev_log_id;
        let last = rpc.last_log_id();
        // Only an append with entries counts in the pacing of the peer, or can make it switch to a snapshot.
        let has_entries = !rpc.entries.is_empty();
        let transfers = has_entries.then(|| network.transfers.clone());
        let pacing = has_entries.then(|| network.pacing.clone());
        let peers = network.connections.peers.clone();
        if has_entries {
            network.pacing.sent(to, Instant::now());
        }
        let term = rpc.vote.leader_id.term;
        let acknowledged = network.acknowledged.clone();
        // A peer that has acknowledged `prev` in this term can report a conflict only if it has lost entries.
        let must_match = acknowledged.includes(term, to, prev);
        let is_current = is_current(&rpc);
        let append = append(rpc);
        let bytes: usize = append.entries.iter().map(|(_, payload)| payload.weight()).sum();
        let room = room.split(bytes.min(READ_BYTES_MAX));
        let call = connection.call(Request::Append(append));
        async move {
            let response = tokio::select! {
                biased;
                response = call => response.map_err(rpc_error).and_then(answer_in),
                error = give_up(transfers.as_deref(), &peers, to, index_of(&last)) => Err(error),
            };
            drop(room);
            let has_succeeded = matches!(response, Ok(AppendAnswer::Success));
            if let Some(pacing) = pacing {
                pacing.answered(to, is_current && has_succeeded, Instant::now());
            }
            if let Some(last) = last.filter(|_| has_succeeded) {
                acknowledged.record(term, to, last.index());
            }
            let mut result = response.and_then(|response| append_result(response, prev, last));
            if must_match {
                result = result.and_then(|result| refuse_conflict(&peers, to, result));
            }
            if let Some(transfers) = transfers {
                result = check_lag(&transfers, &peers, to, result);
            }
            // openraft expects one result for each of its requests, also for two that were merged into one append.
            let first = stands_for_two.then(|| match &result {
                // If the entries were appended, the one before them matches as well.
                Ok(Ok(_)) => Ok(Ok(prev)),
                other => other.clone(),
            });
            stream::iter(first.into_iter().chain([result]))
        }
    });
    Box::pin(responses.buffered(SMALL_APPENDS_MAX).flatten())
}

/// Ends the stream to a peer that is too far behind for the log. openraft then purges the log and sends a snapshot.
fn check_lag(
    transfers: &Transfers,
    peers: &PeerTable,
    to: NodeId,
    result: Rpc<AppendResult<TypeConfig>>,
) -> Rpc<AppendResult<TypeConfig>> {
    match &result {
        Ok(Ok(last)) if transfers.needs_snapshot(index_of(last)) => Err(lag_error(peers, to)),
        _ => result,
    }
}

/// Returns an error once an append has taken too long, or the log is to be purged beyond it. openraft keeps the log while it waits for the
/// response, so a follower whose disk hangs would fill the leader's disk.
async fn give_up(
    transfers: Option<&Transfers>,
    peers: &PeerTable,
    to: NodeId,
    last: u64,
) -> RPCError<TypeConfig> {
    let sent = Instant::now();
    let limit = Duration::from_millis(DISK_MS_MAX);
    while sent.elapsed() < limit {
        tokio::time::sleep(LAG_CHECK_INTERVAL).await;
        if transfers.is_some_and(|transfers| transfers.needs_snapshot(last)) {
            return lag_error(peers, to);
        }
    }
    rpc_error(CallError::late(limit))
}

fn lag_error(peers: &PeerTable, to: NodeId) -> RPCError<TypeConfig> {
    log::info!("{} needs log entries that were purged: sending a snapshot", peers.name(to));
    rpc_error(CallError::Lost("the peer needs a snapshot".into()))
}

impl Peer {
    /// Sends a request over the control connection, even if this is the client for entries.
    fn call_control(&self, request: Request) -> impl Future<Output = Result<Response, CallError>> + use<> {
        self.network.connections.get(self.to, &self.addr, Traffic::Control).call(request)
    }

    async fn send_snapshot(&self, leader: Vote, snapshot: Snapshot) -> Rpc<Vote> {
        // The ping notices an unreachable peer, so that no new connection is opened for each attempt.
        within(Duration::from_millis(PING_MS_MAX), self.call_control(Request::Ping)).await?;
        let Network { connections, transfers, snapshot_limit, .. } = &self.network;
        if !snapshot.has_files() {
            transfers.note_missing_files();
            return Err(rpc_error(CallError::Lost("the snapshot is being built".into())));
        }
        let connection = connections.open(self.to, &self.addr, STEP_MAX);
        let transfer = transfers.begin_send(self.to, connections.peers.name(self.to), &snapshot);
        if let Err(error) = send::verify(connections.store.clone(), snapshot.clone()).await {
            transfer.give_up();
            return Err(rpc_error(error));
        }
        let meta = snapshot.meta();
        let begin = Request::SnapshotBegin(SnapshotBegin { vote: leader, meta: meta.clone() });
        let received = match within(STEP_MAX, connection.call(begin)).await? {
            Response::SnapshotResume(received) if received.len() == meta.files.len() => received,
            // Usually the peer lacks space. Whatever the cause, it would refuse an immediate retry, too.
            refusal => {
                let error = CallError::unexpected(refusal);
                log::warn!("{}: {error}", connections.peers.name(self.to));
                transfer.give_up();
                // The store frees the space of deleted data without a new entry, so a newer snapshot may never replace this large one.
                if snapshot_cost(connections.store.stats().disk_bytes) < snapshot.bytes() {
                    connections.store.release_snapshot();
                }
                // The snapshot is released before the pause, which would otherwise keep its files on disk.
                drop(snapshot);
                tokio::time::sleep(REFUSED_SNAPSHOT_PAUSE).await;
                return Err(rpc_error(error));
            }
        };
        let vote = send::send(&connection, &snapshot, received, snapshot_limit, &transfer)
            .await
            .map_err(rpc_error)?;
        let last = meta.applied.log_id.unwrap_or_default();
        self.network.acknowledged.record(leader.term, self.to, last.index);
        transfer.complete();
        Ok(vote)
    }

    async fn ask_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        kind: fn(VoteCall) -> Request,
        limit: Duration,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let request = kind(VoteCall {
            vote: vote(&rpc.vote),
            last: rpc.last_log_id.as_ref().map(log_id),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        });
        // The winner needs the connection for entries next, and dialling takes up to three round trips. A ping opens it now. Nobody waits
        // for its response.
        let ping = self.connection.call(Request::Ping);
        drop(ping);
        match within(limit, self.call_control(request)).await? {
            Response::Vote(v) => Ok(VoteResponse::new(raft_vote(v.vote), v.last.map(raft_log_id), v.granted)),
            other => Err(unexpected(other)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let prev = rpc.prev_log_id;
        let last = rpc.last_log_id();
        let call = self.connection.call(Request::Append(append(rpc)));
        append_result(append_answer(Duration::from_millis(DISK_MS_MAX), call).await?, prev, last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let stream: BoxStream<'s, _> = match self.traffic {
            Traffic::Entries => pipeline(self.connection.clone(), self.network.clone(), self.to, input),
            Traffic::Control => {
                let limit = option.hard_ttl() * HEARTBEAT_INTERVALS_MAX;
                heartbeats(self.connection.clone(), self.network.clone(), self.to, limit, input)
            }
        };
        Box::pin(async move { Ok(stream) })
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        self.ask_vote(rpc, Request::Vote, Duration::from_millis(DISK_MS_MAX)).await
    }

    // openraft's default grants every pre-vote: a node that is cut off would then elect itself again and again.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.ask_vote(rpc, Request::PreVote, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        leader: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = self.send_snapshot(vote(&leader), snapshot.snapshot);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => Ok(SnapshotResponse::new(raft_vote(sent.map_err(streaming_error)?))),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let request = Request::TransferLeader {
            from: vote(rpc.from_leader()),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().map(log_id),
        };
        match within(option.hard_ttl(), self.call_control(request)).await? {
            Response::Done => Ok(Ok(())),
            other => Err(unexpected(other)),
        }
    }

    fn backoff(&self) -> Option<openraft::network::Backoff> {
        let mut backoff = BACKOFF;
        Some(openraft::network::Backoff::new(std::iter::repeat_with(move || backoff.next_pause())))
    }
}
