//! The leader asks the voters over its own connections whether it still leads, before it returns a read index.
//!
//! openraft's clock of acknowledgements is not enough: a late answer to an old request moves it past heartbeats that
//! nobody has answered yet (docs/adr/0012-leadership-confirmation.md).
//!
//! Invariant: the leader of a term is confirmed only if a majority of the voters said, after the confirmation began, that
//! they have voted in no later term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::ServerState;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{timeout, timeout_at};
use vaultdb_kv::{failpoint, NodeId};
use vaultdb_storage::log::LogStore;

use super::batches::serve_batches;
use crate::context::Context;
use crate::log_entry::{LogPayload, PeerNode};
use crate::raft::type_config::{log_id, StoredMembership};
use crate::transport::connection_pool::Traffic;
use crate::transport::message::{Proof, Request, Response};

/// Callers that may wait for a confirmation. Each node makes only a few calls at once, see [`super::barrier`].
const CALLERS_MAX: usize = 4096;
/// Confirmations in progress at once: a second one begins while the answers to the first are on their way.
const CONFIRMATIONS_MAX: usize = 2;
/// After this time without a majority, the remaining voters are asked, too.
const HEDGE: Duration = Duration::from_millis(2);

/// Waits for the read index of a confirmation that begins after the call.
type Caller = oneshot::Sender<Result<u64, String>>;

/// Finds read indexes, and confirms other leaders as a voter.
pub struct ReadIndex {
    context: Arc<Context>,
    log: Arc<dyn LogStore<LogPayload>>,
    callers: mpsc::Sender<Caller>,
    /// The last majority that confirmed this leader. It is asked first.
    quickest: Mutex<BTreeSet<NodeId>>,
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
    membership: Arc<StoredMembership>,
}

impl ReadIndex {
    /// The receiver is for [`ReadIndex::run`].
    pub fn new(
        context: Arc<Context>,
        log: Arc<dyn LogStore<LogPayload>>,
    ) -> (Arc<Self>, mpsc::Receiver<Caller>) {
        let (callers, queue) = mpsc::channel(CALLERS_MAX);
        (
            Arc::new(Self { context, log, callers, quickest: Mutex::default(), leases: Leases::default() }),
            queue,
        )
    }

    /// Confirms once for all callers that wait, for as long as the runtime lives.
    pub async fn run(self: Arc<Self>, queue: mpsc::Receiver<Caller>) {
        serve_batches(queue, CALLERS_MAX, CONFIRMATIONS_MAX, |callers: Vec<Caller>| {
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

    /// The read index from the current leader, with one request at most.
    pub async fn get(&self, proof: Proof) -> Result<u64, String> {
        let leadership = self.context.leadership();
        let Some(leader) = &leadership.leader else { return Err("no leader is known".into()) };
        if leadership.is_local {
            return self.get_as_leader(proof).await;
        }
        match self.context.leader_connection(leader).call(Request::ReadIndex(proof)).await {
            Ok(Response::ReadIndex(index)) => Ok(index),
            Ok(Response::Refused(reason)) => Err(reason),
            Ok(other) => Err(format!("unexpected answer {other:?}")),
            Err(e) => Err(e.to_string()),
        }
    }

    /// The read index if this node leads.
    pub async fn get_as_leader(&self, proof: Proof) -> Result<u64, String> {
        if proof == Proof::Lease && failpoint::is_on("lease-without-end") {
            return self.leader_state().await.map(|leader| leader.read_index);
        }
        if proof == Proof::Lease {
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
            let committed = state.local_committed().filter(|id| log_id(id).term == term);
            let read_index = committed.or(state.log_ids.last())?.index();
            let membership = state.membership_state.effective().clone();
            leads.then_some(LeaderState { term, read_index, membership })
        });
        state.await.map_err(|e| e.to_string())?.ok_or_else(|| "this node is not the leader".to_owned())
    }

    /// Returns once a majority has confirmed the leader, and renews its lease.
    async fn ask_voters(&self, leader: &LeaderState) -> Result<(), String> {
        if failpoint::is_on("leader-unconfirmed") {
            return Ok(());
        }
        let me = self.context.me.id;
        let voters = leader.membership.get_joint_config();
        let (asked, lease) = (Instant::now(), self.context.timing.read_lease());
        // While openraft says that this node leads, it has voted for no other.
        let mut supported_until = BTreeMap::from([(me, asked + lease)]);
        let peers = leader
            .membership
            .nodes()
            .filter(|(id, _)| **id != me && voters.iter().any(|set| set.contains(id)));
        let (first, mut others): (Vec<_>, Vec<_>) =
            peers.partition(|(id, _)| self.quickest.lock().contains(id));
        let ask = |(&id, node): (&NodeId, &PeerNode)| {
            let connection = self.context.connections.get(id, &node.addr.raft, Traffic::Control);
            connection.call(Request::ConfirmLeader { term: leader.term }).map(move |answer| (id, answer))
        };
        let mut answers: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        loop {
            if let Some(until) = reached_by_majorities(voters, &supported_until) {
                self.leases.hold(leader.term, until);
                *self.quickest.lock() = supported_until.into_keys().collect();
                return Ok(());
            }
            let next = match others.is_empty() {
                true => answers.next().await,
                false => timeout_at((asked + HEDGE).into(), answers.next()).await.unwrap_or_default(),
            };
            match next {
                // The voter got the request after `asked`, so it last heard the leader no earlier than this.
                Some((id, Ok(Response::Confirmed { heard_us_ago }))) => {
                    let heard = heard_us_ago.and_then(|us| asked.checked_sub(Duration::from_micros(us)));
                    supported_until.insert(id, heard.map_or(asked, |heard| heard + lease));
                }
                Some((id, answer)) => {
                    log::debug!("node {id} does not confirm term {}: {answer:?}", leader.term)
                }
                None if !others.is_empty() => answers.extend(others.drain(..).map(ask)),
                None => return Err(format!("no majority confirms the leader of term {}", leader.term)),
            }
        }
    }

    /// Time since openraft last accepted an append; `None` if it never did.
    pub fn leader_heard_ago(&self) -> Option<Duration> {
        self.leases.granted.lock().map(|(_, at)| at.elapsed())
    }

    /// Answers, as a voter, whether this node still supports the leader of `term`.
    pub fn confirm_leader(&self, term: u64) -> Response {
        // The log has a vote in a later term before openraft gives it.
        match self.log.vote() {
            Some(vote) if vote.term > term => Response::Refused(format!("voted in term {}", vote.term)),
            _ => {
                let heard = self.leases.granted_ago(term);
                Response::Confirmed { heard_us_ago: heard.and_then(|ago| ago.as_micros().try_into().ok()) }
            }
        }
    }
}

/// The latest moment that a majority of each set of voters has reached; `None` while one lacks a majority.
fn reached_by_majorities(
    voters: &[BTreeSet<NodeId>],
    reached: &BTreeMap<NodeId, Instant>,
) -> Option<Instant> {
    let missing = usize::from(failpoint::is_on("quorum-too-small"));
    let majority = |set: &BTreeSet<NodeId>| {
        let mut moments: Vec<Instant> = set.iter().filter_map(|id| reached.get(id).copied()).collect();
        moments.sort_unstable();
        moments.into_iter().rev().nth(set.len() / 2 - missing)
    };
    voters.iter().map(majority).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each set needs a majority of its own, and of the fastest majority the slowest member counts.
    #[test]
    fn majorities_of_all_sets_count() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let reached = |sets: &[&[NodeId]], answers: &[(NodeId, u64)]| {
            let sets: Vec<BTreeSet<NodeId>> = sets.iter().map(|set| set.iter().copied().collect()).collect();
            reached_by_majorities(&sets, &answers.iter().map(|(id, ms)| (*id, at(*ms))).collect())
        };
        assert_eq!(reached(&[&[1]], &[(1, 5)]), Some(at(5)));
        assert_eq!(reached(&[&[1, 2]], &[(1, 5)]), None);
        assert_eq!(reached(&[&[1, 2, 3]], &[(1, 5), (3, 2)]), Some(at(2)));
        assert_eq!(reached(&[&[1, 2, 3]], &[(1, 5), (2, 3), (3, 2)]), Some(at(3)));
        assert_eq!(reached(&[&[1, 2, 3, 4]], &[(1, 5), (2, 3)]), None);
        assert_eq!(reached(&[&[1, 2, 3]], &[(1, 5), (4, 9)]), None, "a learner does not count");
        assert_eq!(reached(&[&[1, 2, 3], &[3, 4, 5]], &[(1, 5), (2, 4), (3, 3)]), None);
        assert_eq!(reached(&[&[1, 2, 3], &[3, 4, 5]], &[(1, 5), (3, 3), (4, 1)]), Some(at(1)));
        assert_eq!(reached(&[], &[]), None);
    }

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
