//! The leader's decisions. They follow `write/space_ledger.rs`, `write/space_reports.rs` and `history_compaction.rs` of the consensus
//! crate. A report stays in force until the next round of questions, however many steps come before that.

use vaultdb_kv::disk::majority::{SpaceReport, Voter, Voters};
use vaultdb_kv::disk::{delete_cost, write_cost, DiskPlan, DiskState};

use crate::cluster::{Cluster, NODES};
use crate::scenario::{Rules, Scenario, DELETED_RECORDS_MIB, MIB};

/// In all scenarios, a disk that takes this many values at once takes any number. So one value in flight stands for several.
const VALUES_AT_ONCE_MAX: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Account {
    report: Option<Report>,
    in_flight: InFlight,
}

/// What a node has not measured yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum InFlight {
    /// It has not yet applied the log of this leader, which may have any number of values from earlier terms.
    #[default]
    Unknown,
    Nothing,
    Values,
}

/// The shares of a follower, rounded down as far as that changes no decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Report {
    value_mib: u16,
    delete_mib: u8,
    history_mib: u8,
}

impl Report {
    fn new(scenario: &Scenario, plan: &DiskPlan) -> Self {
        let round = |bytes: u64, step_bytes: u64, steps_max: u8| {
            (bytes / step_bytes).min(steps_max as u64) * step_bytes / MIB
        };
        let value_bytes = scenario.value_mib * MIB;
        Self {
            // An open node still takes small values.
            value_mib: round(plan.value_bytes, write_cost(value_bytes), VALUES_AT_ONCE_MAX)
                .max(plan.is_open() as u64) as u16,
            delete_mib: round(plan.delete_bytes, delete_cost(DELETED_RECORDS_MIB * MIB), 1) as u8,
            history_mib: round(plan.history_bytes, value_bytes, scenario.values_max) as u8,
        }
    }

    fn in_bytes(self) -> SpaceReport {
        SpaceReport {
            free_bytes: 0,
            open_at_bytes: 0,
            value_bytes: self.value_mib as u64 * MIB,
            delete_bytes: self.delete_mib as u64 * MIB,
            history_bytes: self.history_mib as u64 * MIB,
        }
    }
}

impl Account {
    pub fn note_value(&mut self, scenario: &Scenario) {
        if self.in_flight == InFlight::Nothing || scenario.rules == Rules::TrustsUnmeasuredVoters {
            self.in_flight = InFlight::Values;
        }
    }

    pub fn forget_report(&mut self) {
        self.report = None;
    }

    /// Packs all fields into 25 bits.
    pub fn key(self) -> u64 {
        let in_flight = self.in_flight as u64;
        let Some(report) = self.report else { return in_flight };
        in_flight
            | 1 << 2
            | (report.value_mib as u64) << 3
            | (report.delete_mib as u64) << 13
            | (report.history_mib as u64) << 17
    }
}

/// What the leader would do in one state.
#[derive(Debug, Clone, Copy, Default)]
pub struct Decisions {
    pub admits_put: bool,
    /// A put that is neither admitted nor refused waits.
    pub refuses_put: bool,
    pub refuses_all_values: bool,
    pub admits_delete: bool,
    pub history_bytes: u64,
    pub compacts: bool,
}

impl Cluster {
    pub fn decisions(&self, scenario: &Scenario) -> Decisions {
        let Some(leader) = self.leader else { return Decisions::default() };
        let own = self.nodes[leader].plan(scenario, self.log);
        let put_bytes = write_cost(scenario.value_mib * MIB);
        let voter = |id: usize, report| Voter {
            report,
            in_flight_bytes: match self.nodes[id].account.in_flight {
                InFlight::Unknown if scenario.rules != Rules::TrustsUnmeasuredVoters => u64::MAX,
                InFlight::Unknown | InFlight::Nothing => 0,
                InFlight::Values => put_bytes,
            },
        };
        let mut reported = [voter(leader, own.into()); NODES];
        let mut count = 1;
        for (id, node) in self.nodes.iter().enumerate() {
            if let Some(report) = node.account.report {
                reported[count] = voter(id, report.in_bytes());
                count += 1;
            }
        }
        let voters = match scenario.rules {
            Rules::IgnoresFollowers => Voters { reported: &reported[..1], count: 1 },
            _ => Voters { reported: &reported[..count], count: NODES },
        };

        let is_paused = own.state == DiskState::Paused;
        let refuses_put = voters.refuse_values(put_bytes).is_some();
        let refuses_all_values = voters.refuse_all_values();
        let fits =
            scenario.rules == Rules::IgnoresValuesInFlight || voters.fit_beside_those_in_flight(put_bytes);
        let is_informed = voters.have_majority() || scenario.rules == Rules::AdmitsValuesWithoutReports;
        let refuses_delete = voters.refuse_deletes(delete_cost(DELETED_RECORDS_MIB * MIB)).is_some();

        let history_bytes = match scenario.rules {
            Rules::HistoryFollowsLeader => own.room_bytes / 2,
            _ => voters.history_bytes(),
        };
        // Only the deleted values of the history take space of their own. Each exceeds the share of a node without room.
        let held_bytes = self.nodes[leader].store.deleted as u64 * scenario.value_mib * MIB;
        let frees_deletes = self.has_deleted_while_full && refuses_all_values;
        Decisions {
            admits_put: !refuses_put && fits && is_informed && !is_paused,
            refuses_put,
            refuses_all_values,
            admits_delete: !refuses_delete && !is_paused,
            history_bytes,
            // The leader's own entries are not admitted, so a pause does not stop them.
            compacts: held_bytes > 0 && (held_bytes > history_bytes || frees_deletes) && own.free_bytes > 0,
        }
    }

    /// The leader asks all voters. One that has not applied the whole log responds with the plan that it has.
    pub fn gather_reports(&mut self, scenario: &Scenario) {
        let Some(leader) = self.leader else { return };
        let end = self.nodes[leader].last;
        for id in 0..NODES {
            let node = &mut self.nodes[id];
            let responds = node.is_running && id != leader;
            node.account.report = responds.then(|| Report::new(scenario, &node.plan(scenario, self.log)));
            if node.is_running && node.last == end && self.committed == end {
                node.account.in_flight = InFlight::Nothing;
            }
        }
    }
}
