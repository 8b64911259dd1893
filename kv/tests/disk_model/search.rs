//! Visits all reachable states, breadth first, so the trace to a fault is a shortest one.

use std::collections::hash_map::{Entry, HashMap};
use std::fmt::Write;
use std::hash::{BuildHasherDefault, Hasher};

use crate::cluster::{Cluster, Key, Step, NODES};
use crate::properties::{fault_in, Fault, Goal};
use crate::scenario::{Scenario, MIB};

/// A scenario with more states is too slow for a test.
const STATES_MAX: usize = 500_000;
const GOALS: [Goal; 2] = [Goal::Health, Goal::ValuesResume];

pub struct Counterexample {
    pub fault: Fault,
    pub trace: String,
}

/// The default hasher would take most of the time in a build without optimization.
#[derive(Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, word: u64) {
        let product = (self.0 ^ word) as u128 * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct Visited {
    /// This is the first state that had its key, so a trace keeps the numbers of its nodes.
    cluster: Cluster,
    /// The position of the state before it, and the step from there.
    origin: Option<(usize, Step)>,
    /// All states that lead here by a step which some goal allows.
    predecessors: Vec<(usize, Step)>,
}

/// Returns the number of states if none has a fault.
pub fn search(scenario: &Scenario) -> Result<usize, Counterexample> {
    let steps = steps(scenario);
    let first = Cluster::new(scenario);
    let mut positions = HashMap::<Key, usize, BuildHasherDefault<KeyHasher>>::default();
    positions.insert(first.key(), 0);
    let mut states = vec![Visited { cluster: first, origin: None, predecessors: Vec::new() }];
    let mut at_goals = GOALS.map(|goal| (goal, Vec::new()));

    let mut position = 0;
    while position < states.len() {
        assert!(states.len() <= STATES_MAX, "{scenario:?} has too many states");
        let cluster = states[position].cluster;
        let decisions = cluster.decisions(scenario);
        if let Some(fault) = fault_in(scenario, &cluster, &decisions) {
            return Err(counterexample(scenario, &states, position, fault));
        }
        for (goal, reached) in &mut at_goals {
            if goal.is_reached(&cluster, &decisions) {
                reached.push(position);
            }
        }
        for step in &steps {
            let Some(next) = cluster.after(scenario, &decisions, *step) else { continue };
            let target = match positions.entry(next.key()) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => {
                    let origin = Some((position, *step));
                    states.push(Visited { cluster: next, origin, predecessors: Vec::new() });
                    *new.insert(states.len() - 1)
                }
            };
            if target != position && Goal::ValuesResume.allows(*step) {
                states[target].predecessors.push((position, *step));
            }
        }
        position += 1;
    }

    for (goal, reached) in at_goals {
        if let Some(position) = first_dead_end(scenario, &states, goal, reached) {
            return Err(counterexample(scenario, &states, position, Fault::Unreachable(goal)));
        }
    }
    Ok(states.len())
}

fn steps(scenario: &Scenario) -> Vec<Step> {
    let mut of_node: Vec<fn(usize) -> Step> =
        vec![Step::Replicate, Step::Purge, Step::OfferSnapshot, Step::Elect];
    if scenario.has_crashes {
        of_node.extend([Step::Crash, Step::Start]);
    }
    if scenario.programs_max > 0 {
        of_node.extend([Step::ProgramTakes, Step::ProgramReturns]);
    }
    let mut steps = vec![Step::Put, Step::Delete, Step::Compact, Step::MinutePasses];
    if scenario.has_stale_reports {
        steps.extend([Step::GatherReports, Step::ReportsTimeOut, Step::TermEnds]);
    }
    steps.extend(of_node.into_iter().flat_map(|step| (0..NODES).map(step)));
    steps
}

/// Walks backwards from the states that are at the goal. Returns the first state that it misses.
fn first_dead_end(
    scenario: &Scenario,
    states: &[Visited],
    goal: Goal,
    mut pending: Vec<usize>,
) -> Option<usize> {
    let mut leads_to_goal = vec![false; states.len()];
    pending.iter().for_each(|position| leads_to_goal[*position] = true);
    while let Some(position) = pending.pop() {
        for (predecessor, step) in &states[position].predecessors {
            if !leads_to_goal[*predecessor] && goal.allows(*step) {
                leads_to_goal[*predecessor] = true;
                pending.push(*predecessor);
            }
        }
    }
    (0..states.len())
        .find(|position| !leads_to_goal[*position] && goal.applies(scenario, &states[*position].cluster))
}

fn counterexample(
    scenario: &Scenario,
    states: &[Visited],
    mut position: usize,
    fault: Fault,
) -> Counterexample {
    let mut lines = Vec::new();
    while let Some((before, step)) = states[position].origin {
        lines.push(format!("{:18}{}", format!("{step:?}"), describe(scenario, &states[position].cluster)));
        position = before;
    }
    lines.reverse();
    Counterexample {
        fault,
        trace: format!("{fault:?}, among {} states, after:\n{}", states.len(), lines.join("\n")),
    }
}

fn describe(scenario: &Scenario, cluster: &Cluster) -> String {
    let mut text = String::new();
    for (id, node) in cluster.nodes.iter().enumerate() {
        let role = if cluster.leader == Some(id) { "leader" } else { "" };
        let state = if node.is_running { node.state.as_str() } else { "down" };
        let free_mib = node.volume(scenario, cluster.log).free_bytes / MIB;
        let values = format!("{} live, {} deleted", node.store.live, node.store.deleted);
        write!(text, "| {role:6} {state:6} {free_mib:4} MiB free, {values} ").expect("a string grows");
    }
    text
}
