//! An exhaustive model of three nodes whose disks fill up (ADR 38). The real functions of `vaultdb_kv::disk` make its decisions.
//!
//! `scenario` has the sizes and the bounds, `cluster` the steps, and `properties` what each search checks. The last tests each
//! replace one rule, and show that the search then finds a fault. With `--nocapture`, they print the shortest trace to it.
//!
//! Clients put and delete, nodes crash, reports go stale and another program takes space. The search is limited to five values, three
//! unpurged writes and one node down. The model leaves out compactions of the store, leases, quotas and inodes.

mod cluster;
mod leader;
mod log;
mod node;
mod properties;
mod scenario;
mod search;

use properties::{Fault, Goal};
use scenario::{Rules, Scenario, EVERYTHING_MIB};
use search::search;

const EQUAL_DISKS: Scenario = Scenario::NEARLY_FULL;
const ONE_LARGER_DISK: Scenario = Scenario { extra_mib: 1_000, ..EQUAL_DISKS };
/// One such value leaves the nodes open, but without room for another.
const LARGE_VALUES: Scenario = Scenario { free_mib: 170, value_mib: 32, ..EQUAL_DISKS };
/// A minority is short of space for any time, and a majority for less than a minute.
const SHORTAGES: Scenario = Scenario {
    program_mib: EVERYTHING_MIB,
    programs_max: 3,
    has_long_shortages: false,
    entries_max: 3,
    ..Scenario::ROOMY
};
/// The other program leaves a node its reserve.
const ONE_TIGHT_DISK: Scenario = Scenario {
    program_mib: 49,
    programs_max: 1,
    values_max: 2,
    entries_max: 3,
    has_crashes: false,
    ..EQUAL_DISKS
};
const FILLED_DISKS: Scenario =
    Scenario { program_mib: EVERYTHING_MIB, programs_max: 3, values_max: 1, entries_max: 1, ..EQUAL_DISKS };
/// A follower that misses the value would have space for the snapshot, but be paused after it.
const BARELY_FITTING_SNAPSHOT: Scenario =
    Scenario { program_mib: 100, programs_max: 1, values_max: 1, ..EQUAL_DISKS };

#[track_caller]
fn assert_holds(scenario: Scenario) {
    match search(&scenario) {
        Ok(states) => println!("{states} states"),
        Err(found) => panic!("{}", found.trace),
    }
}

#[track_caller]
fn assert_finds(fault: Fault, rules: Rules, scenario: Scenario) {
    let found = search(&Scenario { rules, ..scenario }).expect_err("the rule is faulty");
    println!("{}", found.trace);
    assert_eq!(found.fault, fault);
}

#[test]
fn own_data_never_blocks_equal_disks() {
    assert_holds(EQUAL_DISKS.with_stale_reports());
    assert_holds(Scenario { entries_max: 3, ..EQUAL_DISKS });
}

#[test]
fn own_data_never_blocks_a_cluster_with_one_larger_disk() {
    assert_holds(ONE_LARGER_DISK);
    assert_holds(ONE_LARGER_DISK.with_stale_reports());
}

#[test]
fn deletes_make_room_for_large_values() {
    assert_holds(LARGE_VALUES);
}

#[test]
fn values_and_history_outlast_the_shortage_of_a_minority_and_any_brief_one() {
    assert_holds(SHORTAGES);
    assert_holds(Scenario { entries_max: 2, ..SHORTAGES.with_stale_reports() });
}

#[test]
fn a_tight_node_keeps_up() {
    assert_holds(ONE_TIGHT_DISK);
}

#[test]
fn the_cluster_heals_once_the_other_program_is_gone() {
    assert_holds(FILLED_DISKS);
    assert_holds(Scenario { values_max: 2, entries_max: 2, has_crashes: false, ..FILLED_DISKS });
}

#[test]
fn a_follower_removes_its_state_only_to_end_its_pause() {
    assert_holds(BARELY_FITTING_SNAPSHOT);
}

#[test]
fn a_leader_that_ignores_its_followers_refuses_values_for_a_minority() {
    let scenario = Scenario { has_long_shortages: true, ..SHORTAGES };
    assert_finds(Fault::ValueRefusedByMinority, Rules::IgnoresFollowers, scenario);
}

#[test]
fn a_history_that_follows_the_disk_of_the_leader_is_lost_for_a_minority() {
    assert_finds(Fault::HistoryDiscarded, Rules::HistoryFollowsLeader, SHORTAGES);
}

#[test]
fn a_tight_follower_that_refuses_values_stays_behind() {
    assert_finds(Fault::Unreachable(Goal::Health), Rules::TightFollowerRefusesValues, ONE_TIGHT_DISK);
}

#[test]
fn uncounted_values_in_flight_block_deletes() {
    assert_finds(Fault::ValueBlocksDeletes, Rules::IgnoresValuesInFlight, EQUAL_DISKS.with_stale_reports());
}

#[test]
fn a_leader_that_ignores_its_followers_fills_their_disks() {
    assert_finds(Fault::ValueBlocksDeletes, Rules::IgnoresFollowers, ONE_LARGER_DISK);
}

#[test]
fn a_new_leader_that_trusts_a_lagging_follower_fills_the_disks() {
    assert_finds(Fault::ValueBlocksDeletes, Rules::TrustsUnmeasuredVoters, ONE_LARGER_DISK);
}

#[test]
fn a_leader_that_admits_values_without_reports_fills_the_smaller_disks() {
    let scenario = ONE_LARGER_DISK.with_stale_reports();
    assert_finds(Fault::ValueBlocksDeletes, Rules::AdmitsValuesWithoutReports, scenario);
}

#[test]
fn a_snapshot_after_a_restart_of_the_leader_costs_a_follower_its_state() {
    let scenario = Scenario { has_crashes: true, ..ONE_TIGHT_DISK };
    assert_finds(Fault::StateRemovedDespiteLog, Rules::SnapshotAfterLeaderRestart, scenario);
}

#[test]
fn a_ballast_that_a_running_node_releases_is_gone_at_its_start() {
    assert_finds(Fault::StartFindsNoSpace, Rules::RunningNodeReleasesBallast, FILLED_DISKS);
}

#[test]
fn a_follower_that_never_removes_its_state_stays_paused() {
    let scenario = Scenario { values_max: 1, ..EQUAL_DISKS };
    assert_finds(Fault::Unreachable(Goal::Health), Rules::FollowerAlwaysKeepsState, scenario);
}

#[test]
fn a_follower_that_removes_its_state_for_any_snapshot_may_stay_paused() {
    assert_finds(Fault::StateRemovedInVain, Rules::RemovesStateForAnySnapshot, BARELY_FITTING_SNAPSHOT);
}
