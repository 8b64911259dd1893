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

use super::backoff::Backoff;
use super::decision::{decide, Decision, Facts, Probe, Reason, Transfer};
use super::fitness::{faults, is_log_hung, is_paused, Fault};
use super::probation::Probation;
use super::probes::{self, Outcome};
use super::transfer::{begin_transfer, is_held, preferred_voters, recent_transfer};
use crate::context::Context;
use crate::raft::type_config::log_id;
use crate::site::Rank;
use crate::transport::message::Response;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Applying has stalled after this many checks without progress.
const APPLY_CHECKS_MAX: u32 = 4;
/// How long a voter must be fit while the leader is not. Disks often fill together, but each node measures its own only about once a
/// second.
const PROBATION: Duration = Duration::from_secs(2);
/// Committing has stalled after this many checks without progress.
const COMMIT_CHECKS_MAX: u32 = 4;
/// This limit applies instead once a probe has found no fault. The link may be full, and each probe then crowds out heartbeats.
const COMMIT_CHECKS_AFTER_PASS_MAX: u32 = 16;

/// Watches each term in which this node leads, for as long as consensus runs. `priority_delay` is how long a voter of higher rank must have
/// been fit to lead.
pub async fn monitor_leadership(context: Arc<Context>, priority_delay: Duration) {
    let mut backoff = Backoff::new(context.own_rank(), priority_delay, context.timing.election_timeout_max());
    let mut changes = context.leadership.subscribe();
    let mut last_leader = None;
    let mut has_resigned = false;
    loop {
        let leadership = changes.borrow_and_update().clone();
        if let Some(leader) = &leadership.leader {
            if let Some(previous) = last_leader {
                backoff.note_move(
                    context.rank(previous),
                    context.rank(leader.id),
                    has_resigned,
                    Instant::now(),
                );
                has_resigned = false;
            }
            last_leader = Some(leader.id);
        }
        let mut monitor = Monitor { term: leadership.term, ..Monitor::default() };
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = monitor.run(&context, &backoff), if leadership.is_local => {}
        }
        // If the preferred voter is not elected, that counts as if it had led and failed.
        last_leader = monitor.preferred_successor.or(last_leader);
        has_resigned |= monitor.has_resigned;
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
    checks: u32,
    previous: Sample,
    current: Sample,
    checks_without_commit: u32,
    checks_without_apply: u32,
    paused_checks: u32,
    probation: Probation,
    have_large_messages_passed: bool,
    /// The last objection of each voter, so that it is logged once.
    objections: BTreeMap<NodeId, String>,
    preferred_successor: Option<NodeId>,
    has_resigned: bool,
}

impl Monitor {
    async fn run(&mut self, context: &Context, backoff: &Backoff) {
        let mut running = BTreeSet::new();
        let mut outcomes = FuturesUnordered::new();
        let mut check = std::pin::pin!(context.tick(CHECK_INTERVAL));
        loop {
            let outcome = tokio::select! {
                biased;
                Some((probe, outcome)) = outcomes.next() => {
                    running.remove(&probe);
                    Some(outcome)
                }
                () = &mut check => {
                    check.set(context.tick(CHECK_INTERVAL));
                    self.sample(context);
                    None
                }
            };
            let is_check = outcome.is_none();
            // A reason may have ended while a probe ran.
            let reasons = self.reasons(context);
            self.probation.note_reasons(&reasons, self.age());
            let finding = outcome.and_then(|outcome| self.conclude(context, backoff, outcome));
            let facts = self.facts(context, backoff, &reasons, finding);
            match decide(&facts) {
                Decision::Transfer(transfer) => self.step_down(context, transfer).await,
                // Only a check starts probes. Otherwise the end of each would start the next at once.
                Decision::Probe(due) if is_check => {
                    for probe in due {
                        let is_new = running.insert(probe);
                        if is_new {
                            let started = self.start(context, probe, &reasons);
                            outcomes.push(started.map(move |outcome| (probe, outcome)));
                        }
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

        let before = &self.previous;
        let now = &self.current;
        let count = |checks: u32, is_stalled| if is_stalled { checks.saturating_add(1) } else { 0 };
        let awaits_commit = before.last_log > before.committed.index && now.committed == before.committed;
        let awaits_apply = now.committed.index > now.applied && now.applied == before.applied;
        self.checks_without_commit = count(self.checks_without_commit, awaits_commit);
        self.checks_without_apply = count(self.checks_without_apply, awaits_apply);
        self.paused_checks = count(self.paused_checks, is_paused(context));
    }

    /// Returns how long this node has led.
    fn age(&self) -> Duration {
        CHECK_INTERVAL * self.checks
    }

    /// Returns the reasons why this leader seeks a successor.
    fn reasons(&self, context: &Context) -> Vec<Reason> {
        // Under load, a leader always trails its commits. It only has to make progress.
        let is_overdue = self.checks_without_apply >= APPLY_CHECKS_MAX;
        let due = if is_overdue { self.current.applied + 1 } else { 0 };
        let outranked = self.is_outranked(context).then_some(Reason::Outranked);
        faults(context, due).into_iter().map(Reason::Unfit).chain(outranked).collect()
    }

    fn facts(
        &self,
        context: &Context,
        backoff: &Backoff,
        reasons: &[Reason],
        finding: Option<Transfer>,
    ) -> Facts {
        let commit_checks_max =
            if self.have_large_messages_passed { COMMIT_CHECKS_AFTER_PASS_MAX } else { COMMIT_CHECKS_MAX };
        Facts {
            is_transferring: recent_transfer(context) == Some(self.term),
            is_backing_off: self.age() < backoff.shortest_term(Instant::now()),
            seeks_successor: !reasons.is_empty(),
            cannot_store: is_log_hung(context) || CHECK_INTERVAL * self.paused_checks >= PROBATION,
            is_commit_stalled: self.checks_without_commit >= commit_checks_max
                && !failpoint::is_on("stalled-leader-stays"),
            has_silent_follower: self
                .current
                .calls
                .iter()
                .any(|(id, calls)| self.previous.calls.get(id) == Some(calls)),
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

    fn start<'a>(&self, context: &'a Context, probe: Probe, reasons: &[Reason]) -> BoxFuture<'a, Outcome> {
        match probe {
            Probe::LargeMessages => probes::test_large_messages(context).boxed(),
            Probe::CallBack => probes::test_calls(context, self.previous.calls.clone()).boxed(),
            Probe::Replacement => probes::test_storage(context).boxed(),
            Probe::Offer => {
                let above = (reasons == [Reason::Outranked]).then(|| context.own_rank());
                // A voter that has by now applied what was committed at the previous check keeps up.
                probes::offer_leadership(context, above, self.previous.committed.index, self.age()).boxed()
            }
        }
    }

    /// Notes the outcome of a probe. Returns the transfer that it calls for, if any.
    fn conclude(&mut self, context: &Context, backoff: &Backoff, outcome: Outcome) -> Option<Transfer> {
        match outcome {
            Outcome::LargeMessages { have_passed, replacement } => {
                self.have_large_messages_passed = have_passed;
                self.checks_without_commit = 0;
                Some(Transfer { reason: Reason::LargeMessagesLost, to: replacement? })
            }
            Outcome::Calls { replacement } => Some(Transfer { reason: Reason::Uncallable, to: replacement? }),
            Outcome::Storage { fault, replacement } => {
                Some(Transfer { reason: Reason::Unfit(fault), to: replacement? })
            }
            Outcome::Offer { asked, responses } => {
                let fit = self.fit_voters(context, responses);
                self.probation.choose(context.own_rank(), &fit, asked, |reason| match reason {
                    Reason::Outranked => backoff.priority_delay(Instant::now()),
                    // A stalled log is urgent, because writes stop once its queue is full.
                    Reason::Unfit(Fault::LogStalled) => context.timing.vote_pause(),
                    _ => PROBATION,
                })
            }
        }
    }

    /// Returns the voters that have accepted an offer, and logs why the others have declined.
    fn fit_voters(
        &mut self,
        context: &Context,
        responses: Vec<(NodeId, Option<Response>)>,
    ) -> Vec<(NodeId, Rank)> {
        let mut fit = Vec::new();
        for (id, response) in responses {
            match response {
                Some(Response::Done) => fit.push((id, context.rank(id))),
                Some(Response::Refused(objection)) if self.objections.get(&id) != Some(&objection) => {
                    log::info!(
                        "{} cannot take over as the leader, because {objection}",
                        context.peers.name(id)
                    );
                    self.objections.insert(id, objection);
                }
                _ => {}
            }
        }
        fit
    }

    async fn step_down(&mut self, context: &Context, Transfer { reason, to }: Transfer) {
        let level = if reason == Reason::Outranked { log::Level::Info } else { log::Level::Warn };
        let why = reason.describe();
        let successor = context.peers.name(to);
        log::log!(
            level,
            "this node gives up leadership, because {why}: transferring leadership to {successor}"
        );
        match reason {
            // This node has the longest log. If the successor fails, it would win the next election with the same network.
            Reason::LargeMessagesLost | Reason::Uncallable => {
                context.network_fault.note_resignation(why, Instant::now().into())
            }
            Reason::Outranked => self.preferred_successor = Some(to),
            Reason::Unfit(_) => {}
        }
        self.has_resigned = reason != Reason::Outranked;
        // An error means that consensus has stopped, which ends this task.
        let _ = begin_transfer(context, to).await;
    }
}
