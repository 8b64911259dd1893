//! Responds to the requests of peers.

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{ready, Either};
use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::RaftState;
use tokio::sync::oneshot;
use vaultdb_kv::disk::{snapshot_cost, Booking};
use vaultdb_kv::{failpoint, NodeId};
use vaultdb_storage::log::{LogStore, Payload};
use vaultdb_storage::LogId;

use crate::api::{Committed, ProposeError};
use crate::context::Context;
use crate::identity::Member;
use crate::leadership::election_timer::ElectionClock;
use crate::leadership::probes::{call_back, can_lead, can_replace};
use crate::leadership::transfer::{hold, move_leader};
use crate::lease::keeper::LeaseKeeper;
use crate::lease::questions::KeepAliveSender;
use crate::log_entry::{LogPayload, SharedCommand};
use crate::member_reports::ReportRequests;
use crate::membership::address_update::AddressUpdate;
use crate::membership::change::change_member;
use crate::membership::join::join;
use crate::membership::newcomers;
use crate::membership::registration::MembershipChanges;
use crate::membership::removal_check::is_member;
use crate::paused_members;
use crate::peer_status::exchange;
use crate::raft::state_machine::raft_snapshot;
use crate::raft::type_config::{log_id, raft_log_id, raft_vote, vote, Entry, RaftVote, TypeConfig};
use crate::read_index::barrier::ReadBarrier;
use crate::read_index::confirmation::{index_answer, ReadIndex};
use crate::repair::agreement::ConsistencyCheck;
use crate::repair::history_check::HistoryCheck;
use crate::repair::quarantine;
use crate::repair::scrub::Integrity;
use crate::snapshot::fetch::Offers;
use crate::snapshot::receive::{Received, SnapshotSink};
use crate::snapshot::transfers::Transfers;
use crate::split_brain::watch::StandingWatch;
use crate::tasks::spawn_blocking;
use crate::transport::hello::{FormAnswer, FormCall, Hello};
use crate::transport::message::{
    Append, AppendAnswer, Request, Response, SnapshotBegin, SnapshotChunk, VoteAnswer, VoteCall,
};
use crate::transport::server::{Caller, PeerService};
use crate::write::disk_space::SpaceAdmission;
use crate::write::early_ack::EarlyAck;
use crate::write::propose::Proposer;
use crate::write::space_reports;
use crate::write_latency::Stages;

/// The longest time for a forwarded request, whatever its sender asks for.
const DEADLINE_MS_MAX: u64 = 60_000;

/// The running components of a node that its peers or its handle use.
pub struct Running {
    pub context: Arc<Context>,
    pub data_dir: Option<PathBuf>,
    pub log: Arc<dyn LogStore<LogPayload>>,
    pub proposer: Arc<Proposer>,
    pub early_ack: EarlyAck,
    pub space: SpaceAdmission,
    /// The highest index in any append that openraft has been given.
    pub highest_received: Arc<AtomicU64>,
    /// The last index of the latest append for which disk space was booked.
    pub last_booked_index: AtomicU64,
    pub read_index: Arc<ReadIndex>,
    pub reads: ReadBarrier,
    pub lease_keeper: Arc<LeaseKeeper>,
    pub keep_alives: KeepAliveSender,
    pub changes: Arc<MembershipChanges>,
    pub addresses: Arc<AddressUpdate>,
    pub standing: Arc<StandingWatch>,
    pub transfers: Arc<Transfers>,
    pub snapshot_sink: Arc<SnapshotSink>,
    pub offers: Offers,
    pub report_requests: ReportRequests,
    pub agreement: Arc<ConsistencyCheck>,
    pub history: Arc<HistoryCheck>,
    pub integrity: Arc<Integrity>,
    pub stages: Arc<Stages>,
    pub election_clock: Arc<ElectionClock>,
    /// No vote is given before this time, because a lease that this node granted before a restart may last until then.
    pub votes_from: Instant,
    /// This is set once the store has had all entries that the leader had committed.
    pub has_caught_up: AtomicBool,
}

impl PeerService for Running {
    fn me(&self) -> &Member {
        &self.context.me
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.context.membership().get_node(&node).is_some()
    }

    fn was_removed(&self, node: NodeId) -> bool {
        self.context.was_removed(node)
    }

    fn called_by_other(&self, hello: Option<&Hello>) {
        self.standing.record_call(hello);
    }

    async fn answer_newcomer(&self, call: FormCall) -> FormAnswer {
        newcomers::answer(&self.changes, call).await
    }

    /// Hands an append to openraft before it returns, so that appends keep their order. The future yields the response.
    fn append(
        self: Arc<Self>,
        mut append: Append,
    ) -> io::Result<impl Future<Output = Response> + Send + 'static> {
        let term = append.vote.term;
        let prev = append.prev;
        let arrived = Instant::now();
        if !is_consistent(&append) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the entries of the append are inconsistent",
            ));
        }
        if let Err(fork) = self.history.check_append(&append) {
            return Ok(Either::Left(ready(Response::Refused(fork))));
        }
        if !append.entries.is_empty() && !self.proposer.backlog.log_has_room() {
            return Ok(Either::Left(ready(Response::Refused("the disk is behind".into()))));
        }
        let needs_space = !append.entries.is_empty() && self.may_follow_log(&append);
        let booking = if needs_space { self.book_space(&append, arrived) } else { None };
        // openraft still gets the rest of the append. A conflict then tells a new leader where this log ends.
        let lacks_space = needs_space && booking.is_none();
        if lacks_space {
            append.entries.clear();
        }
        if let Some((last, _)) = append.entries.last() {
            self.highest_received.fetch_max(last.index, Ordering::Relaxed);
            self.election_clock.note_entries(arrived, append.prev < append.leader_commit);
        }
        let committed =
            append.entries.last().map(|(id, _)| *id).min(append.leader_commit).map_or(0, |id| id.index);
        let request = append_request(append)?;
        let raft = self.context.raft.clone();
        let mut call = Box::pin(async move { raft.append_entries(request).await });
        // The first poll puts the request into openraft's queue, which has room for far more than all connections may
        // have in progress.
        let first = (&mut call).now_or_never();
        Ok(Either::Right(async move {
            let result = match first {
                Some(result) => result,
                None => call.await,
            };
            // The entries are in the log now, so the next measurement shows them.
            drop(booking);
            match result {
                Ok(outcome) => {
                    // The sender does not lead if there is a higher vote.
                    if !matches!(outcome, Err(AppendError::HigherVote(_))) {
                        self.heard_leader(term, arrived);
                    }
                    if let Some(prev) = prev.filter(|_| outcome.is_ok()) {
                        self.history.note_shared(prev);
                    }
                    if outcome.is_ok() && lacks_space {
                        return Response::Refused("the disk is full".into());
                    }
                    if outcome.is_ok() && !self.proposer.backlog.wait_for_store(committed).await {
                        return Response::Refused("the store is behind".into());
                    }
                    Response::Append(append_response(outcome))
                }
                Err(e) => Response::Refused(e.to_string()),
            }
        }))
    }

    async fn write_chunk(self: Arc<Self>, caller: Caller, chunk: SnapshotChunk) -> Response {
        let written = self.snapshot_sink.clone().write(caller, chunk).await;
        written.map_or_else(Response::Refused, |()| Response::Done)
    }

    async fn answer(self: Arc<Self>, caller: Caller, request: Request) -> Response {
        // A client of that follower is waiting, so its entries should not be held back.
        if matches!(request, Request::ReadIndex(_) | Request::CommitIndex(_) | Request::Propose { .. }) {
            self.context.pacing.hurry(caller.node);
        }
        match request {
            Request::Heartbeat(append) => self.heartbeat(append).await,
            Request::ReadIndex(option) => index_answer(self.read_index.get_as_leader(option).await),
            Request::CommitIndex(view) => index_answer(self.read_index.get_for_reader(view).await),
            Request::ConfirmLeader { term } => self.read_index.confirm_leader(term),
            Request::Propose { commands, deadline_ms } => {
                Response::Propose(self.propose(commands, deadline(deadline_ms)).await)
            }
            // The rare requests are boxed to keep this future small, since it is copied several times on its way into a task.
            other => Box::pin(self.respond_to_other(caller, other)).await,
        }
    }

    /// Postpones this node's campaign while a large append arrives, because that can crowd out the heartbeats. It grants no lease.
    fn received_part(&self, caller: Caller) {
        if self.context.leadership().leader.as_ref().is_some_and(|leader| leader.id == caller.node) {
            self.election_clock.reset(Instant::now());
        }
    }

    fn disconnected(&self, caller: Caller) {
        self.offers.close(caller);
        let snapshot_sink = self.snapshot_sink.clone();
        // Nobody waits for this task. The next transfer of a snapshot does whatever it leaves undone.
        self.context.runtime.spawn_blocking(move || snapshot_sink.abandon(caller));
    }
}

impl Running {
    /// Proposes writes that clients have sent to this node or to a follower.
    pub async fn propose(
        &self,
        commands: Vec<SharedCommand>,
        deadline: Instant,
    ) -> Vec<Result<Committed, ProposeError>> {
        self.space.admit(commands, deadline, |admitted| self.proposer.propose(admitted, deadline)).await
    }

    /// Like [`Running::propose`], for `ack=leader`.
    pub async fn accept(
        &self,
        commands: Vec<SharedCommand>,
        deadline: Instant,
    ) -> Vec<Result<LogId, ProposeError>> {
        self.space.admit(commands, deadline, |admitted| self.early_ack.accept(admitted, deadline)).await
    }

    /// Returns whether the append may continue the log, including the entries that are on their way to it.
    ///
    /// After a refused append, the next ones would leave a gap. openraft responds to them with a conflict, so they need no space.
    fn may_follow_log(&self, append: &Append) -> bool {
        let prev = append.prev.map_or(0, |prev| prev.index);
        prev <= self.last_booked_index.load(Ordering::Relaxed)
            || prev <= self.log.bounds().last.map_or(0, |last| last.index)
    }

    /// Books the space for the entries, or returns `None` if it is missing. A follower takes all entries or none, whatever they contain.
    fn book_space(&self, append: &Append, now: Instant) -> Option<Booking> {
        let disk = &self.context.disk_budget;
        if failpoint::is_on("tight-follower-refuses") && !disk.plan().is_open() {
            return None;
        }
        let mut unstored_bytes = 0;
        let mut has_unapplied = false;
        // A follower that catches up can log much faster than it applies. Uncommitted entries may need this append to be applied at all.
        if let Some(prev) = append.prev.filter(|_| append.prev < append.leader_commit) {
            let applied = *self.context.applied.borrow();
            let stored = disk.stored_index().unwrap_or(applied);
            unstored_bytes = self.log.bytes_after(stored).saturating_sub(self.log.bytes_after(prev.index));
            has_unapplied = applied < prev.index;
        }
        let bytes = append.entries.iter().map(|(_, payload)| payload.weight() as u64).sum();
        // A delete may be among the entries that are not applied yet.
        let may_be_freeing = || has_unapplied || self.context.is_freeing_space();
        let booking = disk.book_entries(bytes, unstored_bytes, now, may_be_freeing)?;
        self.last_booked_index.store(append.entries.last().map_or(0, |(id, _)| id.index), Ordering::Relaxed);
        Some(booking)
    }

    async fn respond_to_other(&self, caller: Caller, request: Request) -> Response {
        match request {
            Request::Vote(call) => self.vote(call).await,
            Request::PreVote(call) => self.pre_vote(call).await,
            Request::TransferLeader { from, to, last } => {
                let last = last.map(raft_log_id);
                self.take_leadership(TransferLeaderRequest::new(raft_vote(from), to, last)).await
            }
            Request::Accept { commands, deadline_ms } => {
                Response::Accept(self.accept(commands, deadline(deadline_ms)).await)
            }
            Request::Join { .. } | Request::MoveLeader { .. } | Request::ChangeMember { .. } => {
                self.administer(request).await
            }
            Request::SnapshotBegin(_)
            | Request::SnapshotEnd
            | Request::GetSnapshot
            | Request::GetChunk { .. } => {
                self.transfer_snapshot(caller, request).await.unwrap_or_else(Response::Refused)
            }
            Request::GetMembership => {
                let membership = is_member(&self.context, &self.read_index, caller.node).await;
                membership.map_or_else(Response::Refused, Response::IsMember)
            }
            Request::ExchangeCheckpoints(checkpoints) => {
                if self.context.membership().get_node(&caller.node).is_some() {
                    self.agreement.receive(caller.node, checkpoints);
                }
                Response::Checkpoints(self.context.store.share_checkpoints())
            }
            Request::Leases(requests) => {
                let responses = self.lease_keeper.respond(&requests).await;
                responses.map_or_else(|| Response::Refused("not a confirmed leader".into()), Response::Leases)
            }
            Request::CanLead(offer) => verdict(can_lead(&self.context, &self.proposer.backlog, offer).await),
            Request::CallBack => call_back(&self.context, caller.node).await,
            Request::CanReplace => {
                verdict(can_replace(&self.context, &self.proposer.backlog, caller.node).await)
            }
            Request::HoldLeadership { term } => {
                hold(&self.context, term);
                Response::Done
            }
            Request::ExchangeStatus(status) => exchange::respond(&self.context, caller.node, *status),
            Request::GetSpace { measure_after } => {
                Response::Space(Box::new(space_reports::own_status(&self.context, measure_after).await))
            }
            Request::WantsSnapshot { bytes } => paused_members::respond(&self.context, bytes).await,
            Request::Announce(_)
            | Request::ExchangeSites(_)
            | Request::GetAbility
            | Request::GetAlarms
            | Request::CheckCertificates
            | Request::GetIp(_) => Response::Refused("this request is obsolete".into()),
            Request::GetReport(query) => self.report_requests.answer(query).await,
            Request::Ping | Request::Probe(_) => Response::Done,
            Request::Append(_)
            | Request::SnapshotChunk(_)
            | Request::Heartbeat(_)
            | Request::ReadIndex(_)
            | Request::CommitIndex(_)
            | Request::ConfirmLeader { .. }
            | Request::Propose { .. } => Response::Refused("unexpected request".into()),
        }
    }

    /// Notes that openraft has accepted an append from the leader of `term`, which arrived at `at`.
    fn heard_leader(&self, term: u64, at: Instant) {
        self.election_clock.reset(at);
        self.read_index.leases.grant(term, at);
    }

    /// Responds to a heartbeat as soon as openraft has accepted the leader. openraft itself responds only once the leader's vote is durable
    /// here. On a slow disk, the leader would then conclude that it has lost its quorum, and this node that it has lost the leader.
    async fn heartbeat(self: Arc<Self>, append: Append) -> Response {
        let term = append.vote.term;
        let leader = raft_vote(append.vote);
        let arrived = Instant::now();
        let acknowledged = append.prev;
        let appended = match self.clone().append(append) {
            Ok(appended) => appended,
            Err(e) => return Response::Refused(e.to_string()),
        };
        let (tell, accepted) = oneshot::channel();
        // openraft runs this comparison after it has processed the append. If openraft has stopped, the append reports that.
        let compare = move |state: &RaftState<TypeConfig>| {
            tell.send(*state.vote_ref() == leader).ok();
        };
        let _ = self.context.raft.external_request(compare).await;
        tokio::select! {
            biased;
            response = appended => {
                let is_conflict = matches!(response, Response::Append(AppendAnswer::Conflict | AppendAnswer::HintedConflict(_)));
                if let Some(lost) = acknowledged.filter(|_| is_conflict) {
                    self.history.note_forgotten(lost);
                }
                response
            }
            Ok(true) = accepted => {
                self.heard_leader(term, arrived);
                Response::Append(AppendAnswer::Success)
            }
        }
    }

    async fn vote(&self, call: VoteCall) -> Response {
        self.wait_to_vote(&call).await;
        let mut request = vote_request(&call);
        if call.leadership_transfer {
            request.leadership_transfer_from = self.predecessor_of(&call).await;
        }
        let voted = self.context.raft.vote(request).await;
        if voted.as_ref().is_ok_and(|response| response.vote_granted) {
            self.election_clock.reset(Instant::now());
        }
        vote_response(voted)
    }

    /// Returns the vote of the leader that transfers leadership to this candidate, if this node follows that leader. The call need not name
    /// the leader: a successor campaigns in the next term, and a term has one leader.
    async fn predecessor_of(&self, call: &VoteCall) -> Option<RaftVote> {
        let own = self.context.raft.with_raft_state(|state| *state.vote_ref()).await.ok()?;
        (own.committed && own.leader_id.term + 1 == call.vote.term).then_some(own)
    }

    async fn pre_vote(&self, call: VoteCall) -> Response {
        self.wait_to_vote(&call).await;
        // openraft would respond once its vote is durable, and might then help a second candidate against the one that got the vote.
        let is_election_running = self.context.log_progress.is_saving_vote()
            || self.election_clock.goes_before(&call, &self.context);
        if is_election_running {
            return Response::Refused("another election is in progress".into());
        }
        vote_response(self.context.raft.pre_vote(vote_request(&call)).await)
    }

    async fn take_leadership(&self, request: TransferLeaderRequest<TypeConfig>) -> Response {
        if *request.to_node_id() == self.context.me.id {
            // After a restart, only an append tells openraft that its log is the leader's. A leader that steps down sends no heartbeats.
            let vote = *request.from_leader();
            let prev_log_id = request.last_log_id().copied();
            let append = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            let _ = self.context.raft.append_entries(append).await;
        }
        match self.context.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => Response::Done,
            Ok(Err(e)) => Response::Refused(e.to_string()),
            Err(e) => Response::Refused(e.to_string()),
        }
    }

    /// A restarted node has forgotten when it last heard from a leader. So its vote waits until every lease that it may have granted
    /// before has ended; openraft would refuse it meanwhile. A leader that steps down ends its lease itself.
    async fn wait_to_vote(&self, call: &VoteCall) {
        if !call.leadership_transfer {
            tokio::time::sleep_until(self.votes_from.into()).await;
        }
    }

    /// Responds to the requests that a peer sends only to the leader.
    async fn administer(&self, request: Request) -> Response {
        if !self.context.is_leader() {
            return Response::Refused("not the leader".into());
        }
        match request {
            Request::Join { request, deadline_ms } => {
                Response::Join(join(&self.changes, request, deadline(deadline_ms)).await)
            }
            Request::MoveLeader { to, deadline_ms } => {
                Response::MoveLeader(move_leader(&self.context, to, deadline(deadline_ms)).await)
            }
            Request::ChangeMember { order, deadline_ms } => {
                Response::ChangeMember(change_member(&self.changes, order, deadline(deadline_ms)).await)
            }
            _ => Response::Refused("unexpected request".into()),
        }
    }

    async fn transfer_snapshot(&self, caller: Caller, request: Request) -> Result<Response, String> {
        match request {
            Request::SnapshotBegin(begin) => {
                self.history.check_entries(begin.vote, begin.meta.applied.log_id)?;
                self.free_quarantined_space(begin.meta.bytes()).await?;
                let may_vacate_for =
                    may_vacate_for(self.context.clone(), self.highest_received.clone(), &begin);
                let begun = self.snapshot_sink.clone().begin(
                    caller,
                    begin,
                    self.context.disk_budget.clone(),
                    may_vacate_for,
                );
                begun.await.map(Response::SnapshotResume)
            }
            Request::SnapshotEnd => self.install_snapshot(caller).await.map(Response::Snapshot),
            _ if !self.is_member(caller.node) => Err(format!("node {} is not a member", caller.node)),
            Request::GetSnapshot if self.agreement.is_in_doubt() => {
                Err("its state differs from that of others".into())
            }
            Request::GetSnapshot => {
                self.offers.open(caller).await.map(Response::SnapshotOffer).map_err(|e| e.to_string())
            }
            Request::GetChunk { file, offset } => {
                self.offers.read(caller, file, offset).await.map(Response::Chunk).map_err(|e| e.to_string())
            }
            _ => Err("unexpected request".into()),
        }
    }

    /// Removes the quarantined tables if the leader's snapshot of this size would otherwise not fit on the disk.
    async fn free_quarantined_space(&self, bytes: u64) -> Result<(), String> {
        let lacks_room = self.context.disk_budget.plan().room_bytes < snapshot_cost(bytes);
        let Some(dir) = self.data_dir.clone().filter(|_| lacks_room) else { return Ok(()) };
        let removed = spawn_blocking(move || quarantine::remove_tables(&dir)).await;
        removed.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }

    /// Installs the snapshot that has been received, and returns this node's vote.
    async fn install_snapshot(&self, caller: Caller) -> Result<vaultdb_storage::Vote, String> {
        let Received { leader, snapshot, transfer } = self.snapshot_sink.clone().finish(caller).await?;
        let snapshot = raft_snapshot(snapshot).map_err(|e| e.to_string())?;
        let installed = self.context.raft.install_full_snapshot(raft_vote(leader), snapshot).await;
        let response = installed.map_err(|e| e.to_string())?;
        transfer.complete();
        Ok(vote(&response.vote))
    }
}

/// Returns a check of whether the state may be removed to make room for a snapshot. The check yields the snapshot's last index if that is
/// beyond this node's log and the sender may still lead.
fn may_vacate_for(
    context: Arc<Context>,
    highest_received: Arc<AtomicU64>,
    begin: &SnapshotBegin,
) -> impl Fn() -> Option<u64> + use<> {
    let term = begin.vote.term;
    let index = begin.meta.applied.log_id.map(|id| id.index);
    move || {
        let metrics = context.raft.metrics().borrow_watched().clone();
        // While openraft waits for the log, appends wait in its queue. They reach the log as soon as there is space.
        let (unsynced, _) = context.log_progress.unsynced();
        let queued = (unsynced > 0).then(|| highest_received.load(Ordering::Relaxed));
        let last_index = metrics.last_log_index.max(queued);
        index.filter(|index| term >= metrics.current_term && last_index < Some(*index))
    }
}

fn verdict(checked: Result<(), &str>) -> Response {
    checked.map_or_else(|objection| Response::Refused(objection.into()), |()| Response::Done)
}

fn deadline(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms.min(DEADLINE_MS_MAX))
}

/// Returns whether a leader can have sent this append. openraft does not check that, and would store a log with gaps.
fn is_consistent(append: &Append) -> bool {
    let Append { vote, prev, entries, leader_commit } = append;
    let mut last = *prev;
    let are_consecutive = entries.iter().all(|(id, _)| {
        let follows = |last: LogId| id.index == last.index + 1 && id.term >= last.term;
        let is_next = last.map_or(id.index == 0, follows);
        last = Some(*id);
        is_next
    });
    are_consecutive && last.max(*leader_commit).is_none_or(|last| last.term <= vote.term)
}

fn append_request(append: Append) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let entries = append.entries.into_iter();
    Ok(AppendEntriesRequest {
        vote: raft_vote(append.vote),
        prev_log_id: append.prev.map(raft_log_id),
        entries: entries
            .map(|(id, payload)| Ok(Entry::new(raft_log_id(id), payload.try_into()?)))
            .collect::<io::Result<_>>()?,
        leader_commit: append.leader_commit.map(raft_log_id),
    })
}

fn append_response(result: AppendResult<TypeConfig>) -> AppendAnswer {
    match result {
        Ok(_) => AppendAnswer::Success,
        Err(AppendError::HigherVote(higher)) => AppendAnswer::HigherVote(vote(&higher)),
        Err(AppendError::Conflict { hint: Some(hint), .. }) => {
            AppendAnswer::HintedConflict(hint.log_ids.iter().map(log_id).collect())
        }
        Err(AppendError::Conflict { .. }) => AppendAnswer::Conflict,
    }
}

fn vote_request(call: &VoteCall) -> VoteRequest<TypeConfig> {
    VoteRequest::new(raft_vote(call.vote), call.last.map(raft_log_id))
}

fn vote_response<E: std::fmt::Display>(result: Result<VoteResponse<TypeConfig>, E>) -> Response {
    match result {
        Ok(v) => Response::Vote(VoteAnswer {
            vote: vote(&v.vote),
            granted: v.vote_granted,
            last: v.last_log_id.as_ref().map(log_id),
        }),
        Err(e) => Response::Refused(e.to_string()),
    }
}
