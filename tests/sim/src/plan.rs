//! What a seed makes of a scenario. Everything is drawn before the run, so that parts of it can be left out.

use crate::faults::{Fault, Kind, Target};
use crate::random::Random;
use crate::scenario::Scenario;

/// Replaces what the seed draws. `None`: no change.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Overrides {
    /// Number of nodes, instead of the one from the seed
    #[arg(long)]
    pub nodes: Option<usize>,
    /// Number of clients, instead of the one from the seed
    #[arg(long)]
    pub clients: Option<u64>,
    /// Numbers of the faults to inject, or "none" [default: all of the seed]
    // The qualified name makes clap parse the list as one value.
    #[arg(long, value_parser = parse_numbers)]
    pub faults: Option<std::vec::Vec<usize>>,
}

fn parse_numbers(text: &str) -> Result<Vec<usize>, String> {
    match text {
        "none" => Ok(Vec::new()),
        _ => text
            .split(',')
            .map(|number| number.parse().map_err(|_| format!("\"{number}\" is not a number")))
            .collect(),
    }
}

#[derive(Debug, Clone)]
pub struct Plan {
    pub nodes: usize,
    pub clients: u64,
    pub faults: Vec<Fault>,
}

impl Plan {
    pub fn new(scenario: &Scenario, seed: u64, overrides: &Overrides) -> Plan {
        let mut random = Random::new(seed, "size");
        let nodes = *random.pick(&scenario.nodes);
        let clients = random.between(scenario.clients[0], scenario.clients[1]);
        let nodes = overrides.nodes.unwrap_or(nodes);
        let mut faults = draw_faults(scenario, seed, nodes);
        if let Some(kept) = &overrides.faults {
            faults.retain(|fault| kept.contains(&fault.number));
        }
        Plan { nodes, clients: overrides.clients.unwrap_or(clients), faults }
    }
}

/// In the order in which they begin.
fn draw_faults(scenario: &Scenario, seed: u64, nodes: usize) -> Vec<Fault> {
    let mut random = Random::new(seed, "faults");
    let kinds: Vec<Kind> = scenario
        .faults
        .iter()
        .flat_map(|(kind, weight)| std::iter::repeat_n(*kind, usize::try_from(*weight).unwrap_or(usize::MAX)))
        .collect();
    let mut faults = Vec::new();
    let mut at_ms = 0;
    while !kinds.is_empty() {
        at_ms += random.between(scenario.fault_pause_ms[0], scenario.fault_pause_ms[1]);
        if at_ms >= scenario.seconds * 1_000 {
            break;
        }
        let kind = *random.pick(&kinds);
        let node = random.below(nodes as u64) as usize;
        let target = if random.one_in(2) { Target::LeaderOr(node) } else { Target::Node(node) };
        // Mostly short, sometimes longer than connections and leases last.
        let lasts_ms = *random.pick(&[50, 300, 300, 1_000, 1_000, 3_000, 7_000]);
        let lasts_ms = random.between(lasts_ms / 2, lasts_ms * 3 / 2) * scenario.time_scale;
        let own = Random::new(random.next(), "fault");
        faults.push(Fault { number: faults.len(), at_ms, lasts_ms, kind, target, random: own });
    }
    faults
}
