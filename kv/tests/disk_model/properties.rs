//! What must hold in each state, and what the cluster must be able to reach from each state.

use vaultdb_kv::disk::DiskState;

use crate::cluster::{Cluster, Step, NODES};
use crate::leader::Decisions;
use crate::scenario::{Scenario, MIB};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Once a majority has stored the admitted values, it has no space for a delete.
    ValueBlocksDeletes,
    ValueRefusedByMinority,
    HistoryDiscarded,
    StateRemovedDespiteLog,
    /// The node is still paused after the snapshot.
    StateRemovedInVain,
    /// The node has been open since a start last needed its ballast.
    StartFindsNoSpace,
    Unreachable(Goal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// All nodes run and have all entries, none is paused, and the leader admits a delete. No client or operator helps.
    Health,
    /// The leader admits a value. Clients may delete keys for that.
    ValuesResume,
}

impl Goal {
    pub fn is_reached(self, cluster: &Cluster, decisions: &Decisions) -> bool {
        let is_healthy = decisions.admits_delete
            && cluster.nodes.iter().all(|node| {
                node.is_running && node.last == cluster.committed && node.state != DiskState::Paused
            });
        is_healthy && (self == Self::Health || decisions.admits_put)
    }

    /// Returns whether the way to the goal may include this step.
    pub fn allows(self, step: Step) -> bool {
        match step {
            Step::Put | Step::ReportsTimeOut | Step::TermEnds => false,
            Step::Crash(_) | Step::ProgramTakes(_) | Step::ProgramReturns(_) => false,
            Step::Delete => self == Self::ValuesResume,
            _ => true,
        }
    }

    /// Returns whether the goal must be reachable from this state. A program that leaves the reserve alone is no excuse for bad health.
    pub fn applies(self, scenario: &Scenario, cluster: &Cluster) -> bool {
        let leaves_reserve = scenario.program_mib <= scenario.free_mib / 3;
        cluster.count(|node| node.has_program) == 0 || (self == Self::Health && leaves_reserve)
    }
}

pub fn fault_in(scenario: &Scenario, cluster: &Cluster, decisions: &Decisions) -> Option<Fault> {
    if cluster.fault.is_some() || cluster.leader.is_none() {
        return cluster.fault;
    }
    // On fuller disks, the cluster's own data may refuse a value or end the history.
    if scenario.free_mib < Scenario::ROOMY.free_mib {
        return None;
    }

    // The other way to lose history is by design: a client deletes while values are refused.
    let history_bytes = scenario.values_max as u64 * scenario.value_mib * MIB;
    if !scenario.has_long_shortages && decisions.history_bytes < history_bytes {
        return Some(Fault::HistoryDiscarded);
    }
    if decisions.refuses_put
        && cluster.count(|node| node.is_running && node.state == DiskState::Open) > NODES / 2
    {
        // A refusal may last until the next reports.
        let mut informed = *cluster;
        informed.gather_reports(scenario);
        return informed.decisions(scenario).refuses_put.then_some(Fault::ValueRefusedByMinority);
    }
    None
}
