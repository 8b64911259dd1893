//! Finds read indexes. The leader returns its commit index, and the voters are asked whether it still leads: by the leader
//! (ADR 12), or at the same time by the node that reads (ADR 44).
//!
//! Invariant: unless a lease covers it, an index is used only if a majority of its leader's voters said, after the index was
//! asked for, that they have voted in no later term.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::raft::linearizable_read::LinearizerOption;
use openraft::ServerState;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use vaultdb_kv::failpoint;
use vaultdb_storage::log::LogStore;

use super::batches::{serve_batches, ROUNDS};
use super::majority::{Majority, SURVEY_INTERVAL};
use crate::api::Leader;
use crate::context::Context;
use crate::log_entry::LogPayload;
use crate::raft::type_config::{log_id, StoredMembership};
use crate::transport::connection::CallError;
use crate::transport::message::{ReadOnlyOption, ReaderView, Request, Response};

/// Callers that may wait for a confirmation. Each node has a limited number of rounds in flight.
const CALLERS_MAX: usize = 4096;

/// Waits for the read index of a confirmation that begins after the call.
type Caller = oneshot::Sender<Result<u64, String>>;

/// Finds read indexes, and confirms other leaders as a voter.
pub struct ReadIndex {
    context: Arc<Context>,
    log: Arc<dyn LogStore<LogPayload>>,
    callers: mpsc::Sender<Caller>,
    majority: Majority,
    /// Until then the leader asks the voters for this node, which did not reach them itself.
    detour_until: Mutex<Option<Instant>>,
    pub leases: Leases,
}

/// The lease that this node holds as a leader, and the one that it granted as a voter.
#[derive(Debug, Default)]
pub struct Leases {
    /// The term that this node leads, and until when no other node can lead.
    held: Mutex<Option<(u64, Instant)>>,
    /// The term of the last append that openraft accepted, and when it arrived: openraft votes for no other leader for
    /// [`crate::Timing::vote_pause`] after it.
    granted: Mutex<Option<(u64, Instant)>>,
}

impl Leases {
    /// openraft accepted an append of the leader of `term` that arrived at `at`.
    pub fn grant(&self, term: u64, at: Instant) {
        let mut granted = self.granted.lock();
        *granted = (*granted).max(Some((term, at)));
    }

    fn granted_ago(&self, term: u64) -> Option<Duration> {
        self.granted.lock().filter(|(granted, _)| *granted == term).map(|(_, at)| at.elapsed())
    }

    fn hold(&self, term: u64, until: Instant) {
        *self.held.lock() = Some((term, until));
    }

    fn is_held(&self, term: u64) -> bool {
        self.held.lock().is_some_and(|(held, until)| held == term && Instant::now() < until)
    }
}

/// This node as the leader, at one moment of openraft's core.
struct LeaderState {
    term: u64,
    read_index: u64,
    /// Whether an entry of its own term is committed.
    is_established: bool,
    membership: Arc<StoredMembership>,
}

impl ReadIndex {
    /// The receiver is for [`ReadIndex::run`].
    pub fn new(
        context: Arc<Context>,
        log: Arc<dyn LogStore<LogPayload>>,
    ) -> (Arc<Self>, mpsc::Receiver<Caller>) {
        let (callers, queue) = mpsc::channel(CALLERS_MAX);
        let (majority, detour_until) = (Majority::new(context.clone()), Mutex::default());
        (Arc::new(Self { context, log, callers, majority, detour_until, leases: Leases::default() }), queue)
    }

    /// Confirms once for all callers that wait, for as long as the runtime lives.
    pub async fn run(self: Arc<Self>, queue: mpsc::Receiver<Caller>) {
        serve_batches(queue, ROUNDS, |callers: Vec<Caller>| {
            let read_index = self.clone();
            async move {
                let answer = read_index.confirmed().await;
                for caller in callers {
                    // A caller that has given up needs no answer.
                    drop(caller.send(answer.clone()));
                }
            }
        })
        .await;
    }

    /// The read index by the quickest way. Unlike [`ReadIndex::get`], it does not show that the leader reaches a majority.
    pub async fn get_quickly(&self, option: ReadOnlyOption) -> Result<u64, String> {
        let leadership = self.context.leadership();
        let asks_voters = option == ReadOnlyOption::Quorum
            && !leadership.is_local
            && self.detour_until.lock().is_none_or(|until| until <= Instant::now());
        match &leadership.leader {
            Some(leader) if asks_voters => self.get_as_reader(leader, leadership.term).await,
            _ => self.get(option).await,
        }
    }

    /// Asks the leader and the voters at the same time.
    async fn get_as_reader(&self, leader: &Leader, term: u64) -> Result<u64, String> {
        let membership = self.context.membership();
        let view = ReaderView { term, membership: membership.log_id().as_ref().map(log_id) };
        let answer = self.context.leader_connection(leader).call(Request::CommitIndex(view));
        if failpoint::is_on("reader-unconfirmed") {
            return index_in(answer.await);
        }
        // The leader's answer is its confirmation.
        let both = [leader.id, self.context.me.id];
        let given = if self.later_vote(term).is_none() { &both[..] } else { &both[..1] };
        let mut confirmation = pin!(self.majority.confirm(term, &membership, given));
        let early = timeout(self.majority.hedge() * 2, &mut confirmation).await;
        if !matches!(early, Ok(Ok(_))) {
            // The leader may reach voters that this node does not.
            tokio::select! {
                biased;
                Ok(_) = confirmation, if early.is_err() => {}
                index = self.get(ReadOnlyOption::Quorum) => {
                    return index.inspect(|_| *self.detour_until.lock() = Some(Instant::now() + SURVEY_INTERVAL));
                }
            }
        }
        index_in(answer.await)
    }

    /// The read index for a node that asks the voters of `view` itself. If they prove nothing, this leader asks its own.
    pub async fn get_for_reader(&self, view: ReaderView) -> Result<u64, String> {
        let leader = self.leader_state().await?;
        let own =
            ReaderView { term: leader.term, membership: leader.membership.log_id().as_ref().map(log_id) };
        match leader.is_established && view == own {
            true => Ok(leader.read_index),
            false => self.get_as_leader(ReadOnlyOption::Quorum).await,
        }
    }

    /// The read index from the current leader, which has made sure that it still leads.
    pub async fn get(&self, option: ReadOnlyOption) -> Result<u64, String> {
        let leadership = self.context.leadership();
        let Some(leader) = &leadership.leader else { return Err("no leader is known".into()) };
        if leadership.is_local {
            return self.get_as_leader(option).await;
        }
        index_in(self.context.leader_connection(leader).call(Request::ReadIndex(option)).await)
    }

    /// The read index if this node leads.
    pub async fn get_as_leader(&self, option: ReadOnlyOption) -> Result<u64, String> {
        if option == ReadOnlyOption::Lease && failpoint::is_on("lease-without-end") {
            return self.leader_state().await.map(|leader| leader.read_index);
        }
        if option == ReadOnlyOption::Lease {
            // openraft refuses while leadership is being handed over, which ends the lease.
            let wanted = LinearizerOption::new(None, false).with_wait_timeout(Duration::ZERO);
            if let Ok(linearizer) = self.context.raft.get_read_linearizer(wanted).await {
                // Never of an earlier term: it is at least the first entry of this leader.
                let read = log_id(linearizer.read_log_id().log_id());
                if self.leases.is_held(read.term) {
                    return Ok(read.index);
                }
            }
        }
        let (caller, answer) = oneshot::channel();
        self.callers.try_send(caller).map_err(|_| "too many reads are waiting for a quorum")?;
        answer.await.map_err(|_| "consensus stopped")?
    }

    async fn confirmed(&self) -> Result<u64, String> {
        let leader = self.leader_state().await?;
        let limit = self.context.timing.election_timeout_max();
        match timeout(limit, self.ask_voters(&leader)).await {
            Ok(confirmed) => confirmed.map(|()| leader.read_index),
            Err(_) => Err(format!("no majority confirmed the leader within {limit:?}")),
        }
    }

    async fn leader_state(&self) -> Result<LeaderState, String> {
        let me = self.context.me.id;
        let state = self.context.raft.with_raft_state(move |state| {
            let vote = state.vote_ref();
            let leads = state.server_state == ServerState::Leader && vote.leader_id.voted_for == me;
            let term = vote.leader_id.term;
            // What was committed before this leader's first entry may lack writes that its predecessor acknowledged.
            let is_own = |term_of| term_of == term || failpoint::is_on("commit-index-inherited");
            let committed = state.local_committed().filter(|id| is_own(log_id(id).term));
            let read_index = committed.or(state.log_ids.last())?.index();
            let membership = state.membership_state.effective().clone();
            leads.then_some(LeaderState { term, read_index, is_established: committed.is_some(), membership })
        });
        state.await.map_err(|e| e.to_string())?.ok_or_else(|| "this node is not the leader".to_owned())
    }

    /// Returns once a majority has confirmed the leader, and renews its lease.
    async fn ask_voters(&self, leader: &LeaderState) -> Result<(), String> {
        if failpoint::is_on("leader-unconfirmed") {
            return Ok(());
        }
        // While openraft says that this node leads, it has voted for no other.
        let until = self.majority.confirm(leader.term, &leader.membership, &[self.context.me.id]).await?;
        self.leases.hold(leader.term, until);
        Ok(())
    }

    /// Time since openraft last accepted an append; `None` if it never did.
    pub fn leader_heard_ago(&self) -> Option<Duration> {
        self.leases.granted.lock().map(|(_, at)| at.elapsed())
    }

    /// Answers, as a voter, whether this node still supports the leader of `term`.
    pub fn confirm_leader(&self, term: u64) -> Response {
        match self.later_vote(term) {
            Some(later) => Response::Refused(format!("voted in term {later}")),
            None => {
                let heard = self.leases.granted_ago(term);
                Response::Confirmed { heard_us_ago: heard.and_then(|ago| ago.as_micros().try_into().ok()) }
            }
        }
    }

    /// The log has a vote in a later term before openraft gives it.
    fn later_vote(&self, term: u64) -> Option<u64> {
        self.log.vote().map(|vote| vote.term).filter(|voted| *voted > term)
    }
}

pub fn index_answer(index: Result<u64, String>) -> Response {
    index.map_or_else(Response::Refused, Response::ReadIndex)
}

fn index_in(answer: Result<Response, CallError>) -> Result<u64, String> {
    match answer {
        Ok(Response::ReadIndex(index)) => Ok(index),
        Ok(Response::Refused(reason)) => Err(reason),
        Ok(other) => Err(format!("unexpected response {other:?}")),
        Err(e) => Err(e.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lease expires, and the lease of one term is never used for another.
    #[test]
    fn leases_belong_to_a_term() {
        let leases = Leases::default();
        assert!(!leases.is_held(3) && leases.granted_ago(3).is_none());
        let now = Instant::now();
        leases.hold(3, now + Duration::from_secs(60));
        assert!(leases.is_held(3) && !leases.is_held(4));
        leases.hold(3, now);
        assert!(!leases.is_held(3));
        leases.grant(3, now);
        leases.grant(2, now + Duration::from_secs(1));
        assert!(leases.granted_ago(3).is_some() && leases.granted_ago(2).is_none());
    }
}
