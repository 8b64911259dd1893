//! Asks the voters whether they have voted in a later term, with as few requests as possible (ADR 22).
//!
//! Invariant: a term is confirmed only if a majority of each set of voters said, after the call began, that they have voted in
//! no later one. Times only decide who is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::timeout_at;
use vaultdb_kv::{failpoint, majority, NodeId};

use crate::context::Context;
use crate::log_entry::PeerNode;
use crate::raft::type_config::StoredMembership;
use crate::transport::connection_pool::Traffic;
use crate::transport::message::{Request, Response};

/// Shortest wait for the usual voters. Scheduling alone can take this long.
const HEDGE_MIN: Duration = Duration::from_millis(2);
/// This often all voters are asked at once, to find a nearer majority.
pub const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The latest confirmation counts as one of this many in the average.
const SMOOTHING: u32 = 8;

pub struct Majority {
    context: Arc<Context>,
    quickest: Mutex<Quickest>,
}

/// The voters that answered first when all were asked.
#[derive(Default)]
struct Quickest {
    voters: BTreeSet<NodeId>,
    /// Of the answer that completes a majority, on average.
    latency: Option<Duration>,
    surveyed: Option<Instant>,
}

impl Quickest {
    /// Whom to ask before the others. `None` is everybody.
    fn choose(&mut self, now: Instant) -> Option<BTreeSet<NodeId>> {
        if self.surveyed.is_some_and(|at| now < at + SURVEY_INTERVAL) {
            return Some(self.voters.clone());
        }
        self.surveyed = Some(now);
        None
    }

    fn record(&mut self, took: Duration) {
        self.latency = Some((self.latency.unwrap_or(took) * (SMOOTHING - 1) + took) / SMOOTHING);
    }

    fn hedge(&self, longest: Duration) -> Duration {
        (self.latency.unwrap_or_default() * 2).min(longest).max(HEDGE_MIN)
    }
}

impl Majority {
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, quickest: Mutex::default() }
    }

    /// After this time without a majority, the remaining voters are asked, too. They have most of a round's time left.
    pub fn hedge(&self) -> Duration {
        self.quickest.lock().hedge(self.context.timing.election_timeout_max() / 4)
    }

    /// Returns once a majority has confirmed `term`, with the end of its leader's lease. The caller vouches for the nodes in
    /// `given`, which are not asked. Nor is this node.
    pub async fn confirm(
        &self,
        term: u64,
        membership: &StoredMembership,
        given: &[NodeId],
    ) -> Result<Instant, String> {
        let voters = membership.get_joint_config();
        let (asked, lease) = (Instant::now(), self.context.timing.read_lease());
        let mut supported_until: BTreeMap<_, _> = given.iter().map(|id| (*id, asked + lease)).collect();
        if let Some(until) = reached_by_majorities(voters, &supported_until) {
            return Ok(until);
        }
        let usual = self.quickest.lock().choose(asked).filter(|usual| suffice(voters, usual, given));
        let is_peer = |id: &NodeId| *id != self.context.me.id && !given.contains(id);
        let peers =
            membership.nodes().filter(|(id, _)| is_peer(id) && voters.iter().any(|set| set.contains(id)));
        let (first, mut others): (Vec<_>, Vec<_>) =
            peers.partition(|(id, _)| usual.as_ref().is_none_or(|usual| usual.contains(id)));
        let ask = |(&id, node): (&NodeId, &PeerNode)| {
            let (connection, sent) =
                (self.context.connections.get(id, &node.addr.raft, Traffic::Control), Instant::now());
            connection.call(Request::ConfirmLeader { term }).map(move |answer| (id, sent, answer))
        };
        let mut answers: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        let hedge = asked + self.hedge();
        loop {
            let next = match others.is_empty() {
                true => answers.next().await,
                false => timeout_at(hedge.into(), answers.next()).await.unwrap_or_default(),
            };
            match next {
                // The voter got the request after `asked`, so it last heard the leader no earlier than this.
                Some((id, sent, Ok(Response::Confirmed { heard_us_ago }))) => {
                    let heard = heard_us_ago.and_then(|us| asked.checked_sub(Duration::from_micros(us)));
                    supported_until.insert(id, heard.map_or(asked, |heard| heard + lease));
                    let Some(until) = reached_by_majorities(voters, &supported_until) else { continue };
                    let mut quickest = self.quickest.lock();
                    quickest.record(sent.elapsed());
                    // Otherwise a slow call that began before a survey would undo its result.
                    if others.is_empty() {
                        quickest.voters = supported_until.into_keys().filter(is_peer).collect();
                    }
                    return Ok(until);
                }
                Some((id, _, answer)) => log::debug!("node {id} does not confirm term {term}: {answer:?}"),
                None if others.is_empty() => {
                    return Err(format!("no majority confirms the leader of term {term}"))
                }
                None => {}
            }
            answers.extend(others.drain(..).map(ask));
        }
    }
}

/// Not after a change of the leader or of the voters.
fn suffice(voters: &[BTreeSet<NodeId>], usual: &BTreeSet<NodeId>, given: &[NodeId]) -> bool {
    voters.iter().all(|set| {
        set.iter().filter(|id| usual.contains(id) || given.contains(id)).count() >= majority(set.len())
    })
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
        moments.into_iter().rev().nth(majority(set.len()) - 1 - missing)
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

    #[test]
    fn the_hedge_follows_the_latency_within_limits() {
        let (mut quickest, ms) = (Quickest::default(), Duration::from_millis);
        assert_eq!(quickest.hedge(ms(125)), HEDGE_MIN);
        quickest.record(ms(20));
        assert_eq!((quickest.hedge(ms(125)), quickest.hedge(ms(30))), (ms(40), ms(30)));
        (0..50).for_each(|_| quickest.record(Duration::ZERO));
        assert_eq!(quickest.hedge(ms(125)), HEDGE_MIN);
    }

    #[test]
    fn one_call_in_each_interval_asks_everybody() {
        let (mut quickest, start) = (Quickest::default(), Instant::now());
        let asks_all = [0, 0, 1, 2, 2, 3, 4]
            .map(|halves| quickest.choose(start + SURVEY_INTERVAL / 2 * halves).is_none());
        assert_eq!(asks_all, [true, false, false, true, false, false, true]);
    }
}
