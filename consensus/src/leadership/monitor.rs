//! The task that watches this node while it leads. It gathers the facts for [`decide`], and carries out the decision.
//!
//! Invariant: a check never waits for a probe, so a silent peer does not delay the reaction to a stalled disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use vaultdb_kv::{failpoint, NodeId};
use vaultdb_storage::LogId;

use super::decision::{blocking_full_voter, decide, Decision, Facts, Probe, Reason, Transfer};
use super::preference::Preference;
use super::probes::{self, Outcome};
use super::transfer::{begin_transfer, is_held, preferred_voters, recent_transfer, voters_in_contact};
use crate::context::Context;
use crate::raft::type_config::log_id;
use crate::site::Rank;
use crate::transport::message::Response;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The voters are asked for their health at every such check.
const HEALTH_CHECKS: u64 = 4;
/// The log has stalled after this many election timeouts without progress.
const LOG_TIMEOUTS_MAX: u32 = 2;
/// Applying has stalled after this many checks without progress.
const APPLY_CHECKS_MAX: u32 = 12;
/// A full disk counts once a voter has had space at this many checks, which span 2 s. Disks often fill together, but each node
/// measures its own only about once a second, and its report is one check old.
const FULL_CHECKS_MAX: u32 = 9;
/// Committing has stalled after this many checks without progress.
const COMMIT_CHECKS_MAX: u32 = 4;
/// The same once a probe has found no fault. The link may be full, and then each probe pushes heartbeats off it.
const COMMIT_CHECKS_AFTER_PASS_MAX: u32 = 16;

/// Runs for as long as consensus does. `priority_delay` is how long a voter of higher rank must have been fit to lead.
pub async fn monitor_leadership(context: Arc<Context>, priority_delay: Duration) {
    let mut preference =
        Preference::new(context.own_rank(), priority_delay, context.timing.election_timeout_max());
    let mut changes = context.leadership.subscribe();
    let mut last_leader = None;
    loop {
        let leadership = changes.borrow_and_update().clone();
        if let Some(leader) = &leadership.leader {
            if let Some(previous) = last_leader.replace(leader.id) {
                preference.note_move(context.rank(previous), context.rank(leader.id), Instant::now());
            }
        }
        let mut monitor = Monitor { term: leadership.term, ..Monitor::default() };
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = monitor.run(&context, &mut preference), if leadership.is_local => {}
        }
        // If the preferred voter is not elected, that counts as if it had led and failed.
        last_leader = monitor.preferred_successor.or(last_leader);
        context.disk_budget.set_full_voter(None);
    }
}

/// The leader's progress at one check.
#[derive(Default)]
struct Sample {
    last_log: u64,
    committed: LogId,
    applied: u64,
    /// How many requests each other voter has sent.
    calls: BTreeMap<NodeId, u64>,
}

/// What the leader has observed in one term. Stalls are counted in checks, so a pause of the process is not a stall.
#[derive(Default)]
struct Monitor {
    term: u64,
    checks: u64,
    previous: Sample,
    current: Sample,
    checks_without_commit: u32,
    checks_without_apply: u32,
    /// Checks in a row at which this disk was full, and that of a voter was not.
    checks_without_space: u32,
    /// The commit index at the first check without progress in applying.
    apply_awaits: u64,
    have_large_messages_passed: bool,
    /// The last objection of each preferred voter, so that it is logged once.
    objections: BTreeMap<NodeId, String>,
    preferred_successor: Option<NodeId>,
}

impl Monitor {
    async fn run(&mut self, context: &Context, preference: &mut Preference) {
        let mut running = BTreeSet::new();
        let mut outcomes = FuturesUnordered::new();
        let mut check = std::pin::pin!(context.tick(CHECK_INTERVAL));
        loop {
            let (is_check, finding) = tokio::select! {
                biased;
                Some((probe, outcome)) = outcomes.next() => {
                    running.remove(&probe);
                    (false, self.conclude(context, preference, outcome))
                }
                () = &mut check => {
                    check.set(context.tick(CHECK_INTERVAL));
                    self.sample(context);
                    (true, None)
                }
            };
            let facts = self.facts(context, finding);
            if !facts.is_outranked {
                preference.forget_voters();
            }
            match decide(&facts) {
                Decision::Transfer(transfer) => self.step_down(context, transfer).await,
                // Only a check starts probes. Otherwise the end of each would start the next at once.
                Decision::Probe(due) if is_check => {
                    for probe in due.into_iter().filter(|probe| running.insert(*probe)) {
                        outcomes.push(self.start(context, probe).map(move |outcome| (probe, outcome)));
                    }
                }
                Decision::Probe(_) | Decision::Stay => {}
            }
        }
    }

    fn sample(&mut self, context: &Context) {
        let calls = context.other_voters().into_iter().map(|id| (id, context.peers.calls(id))).collect();
        let metrics = context.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sample = Sample {
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.as_ref().map(log_id).unwrap_or_default(),
            applied: *context.applied.borrow(),
            calls,
        };
        self.previous = std::mem::replace(&mut self.current, sample);
        self.checks += 1;

        let (before, now) = (&self.previous, &self.current);
        let count = |checks: u32, is_stalled| if is_stalled { checks.saturating_add(1) } else { 0 };
        let awaits_commit = before.last_log > before.committed.index && now.committed == before.committed;
        let awaits_apply = now.committed.index > now.applied && now.applied == before.applied;
        self.checks_without_commit = count(self.checks_without_commit, awaits_commit);
        self.checks_without_apply = count(self.checks_without_apply, awaits_apply);
        if self.checks_without_apply == 1 {
            self.apply_awaits = now.committed.index;
        }
        let has_space = |id: &NodeId| context.peers.health(*id).is_some_and(|health| !health.alarms.is_full);
        let lacks_space = context.health().alarms.is_full && now.calls.keys().any(has_space);
        self.checks_without_space = count(self.checks_without_space, lacks_space);
    }

    fn facts(&self, context: &Context, finding: Option<Transfer>) -> Facts {
        let (voters, committed) = voters_in_contact(context);
        let standstill = context.log_progress.standstill();
        let commit_checks_max =
            if self.have_large_messages_passed { COMMIT_CHECKS_AFTER_PASS_MAX } else { COMMIT_CHECKS_MAX };
        Facts {
            voters,
            committed,
            is_transferring: recent_transfer(context) == Some(self.term),
            log_stalled_for: (standstill > context.timing.vote_pause() * LOG_TIMEOUTS_MAX)
                .then_some(standstill),
            apply_stalled_at: (self.checks_without_apply >= APPLY_CHECKS_MAX).then_some(self.apply_awaits),
            disk_full_at: (self.checks_without_space >= FULL_CHECKS_MAX).then_some(self.previous.applied),
            is_commit_stalled: self.checks_without_commit >= commit_checks_max
                && !failpoint::is_on("stalled-leader-stays"),
            has_silent_follower: self
                .current
                .calls
                .iter()
                .any(|(id, calls)| self.previous.calls.get(id) == Some(calls)),
            is_outranked: self.is_outranked(context),
            is_health_due: self.checks % HEALTH_CHECKS == 1 || self.checks_without_space > 0,
            finding,
        }
    }

    fn is_outranked(&self, context: &Context) -> bool {
        if failpoint::is_on("tiebreaker-keeps-leading") && context.own_rank() == Rank::Tiebreaker {
            return false;
        }
        // An offer names the commit index. A new leader knows it once an entry of its own term is committed.
        self.previous.committed.term == self.term
            && !preferred_voters(context).is_empty()
            && !is_held(context, self.term)
    }

    fn start<'a>(&self, context: &'a Context, probe: Probe) -> BoxFuture<'a, Outcome> {
        match probe {
            Probe::Health => probes::ask_for_health(context).boxed(),
            Probe::LargeMessages => probes::test_large_messages(context).boxed(),
            Probe::CallBack => probes::test_calls(context, self.previous.calls.clone()).boxed(),
            // A voter that has by now applied what was committed at the previous check keeps up.
            Probe::Offer => probes::offer_leadership(context, self.previous.committed.index).boxed(),
        }
    }

    /// Notes the outcome of a probe. Returns the transfer for which it speaks.
    fn conclude(
        &mut self,
        context: &Context,
        preference: &mut Preference,
        outcome: Outcome,
    ) -> Option<Transfer> {
        match outcome {
            Outcome::Health(voters) => {
                let full = blocking_full_voter(context.membership().voter_ids().count(), &voters);
                context.disk_budget.set_full_voter(full.map(|id| context.peers.name(id)));
                None
            }
            Outcome::LargeMessages { have_passed, replacement } => {
                self.have_large_messages_passed = have_passed;
                self.checks_without_commit = 0;
                Some(Transfer { reason: Reason::LargeMessagesLost, to: replacement? })
            }
            Outcome::Calls { replacement } => Some(Transfer { reason: Reason::Uncallable, to: replacement? }),
            Outcome::Offer(responses) => {
                let mut fit = Vec::new();
                for (id, response) in responses {
                    match response {
                        Some(Response::Done) => fit.push((id, context.rank(id))),
                        Some(Response::Refused(objection))
                            if self.objections.get(&id) != Some(&objection) =>
                        {
                            log::info!(
                                "{} is preferred as the leader, but {objection}",
                                context.peers.name(id)
                            );
                            self.objections.insert(id, objection);
                        }
                        _ => {}
                    }
                }
                // An operator may have chosen this leader meanwhile.
                let to = preference.choose(&fit, Instant::now()).filter(|_| self.is_outranked(context))?;
                Some(Transfer { reason: Reason::Outranked, to })
            }
        }
    }

    async fn step_down(&mut self, context: &Context, Transfer { reason, to }: Transfer) {
        let level = if reason == Reason::Outranked { log::Level::Info } else { log::Level::Warn };
        let (why, successor) = (reason.describe(), context.peers.name(to));
        log::log!(
            level,
            "this node gives up leadership, because {why}: transferring leadership to {successor}"
        );
        match reason {
            // This node has the longest log. If the successor fails, it would win the next election with the same network.
            Reason::LargeMessagesLost | Reason::Uncallable => {
                context.campaign_backoff.begin(why, Instant::now().into())
            }
            Reason::Outranked => self.preferred_successor = Some(to),
            Reason::LogStalled | Reason::ApplyStalled | Reason::DiskFull => {}
        }
        // An error means that consensus has stopped, which ends this task.
        drop(begin_transfer(context, to).await);
    }
}
