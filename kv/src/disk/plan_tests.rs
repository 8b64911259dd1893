use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;
const DEFAULTS: DiskSettings =
    DiskSettings { free_bytes_min: 256 * MIB, ballast_bytes: 512 * MIB, quota_bytes: None };

/// The reserve of this disk is 100 MiB, its floor 25 MiB, and its ballast 50 MiB.
fn disk_with(free_mib: u64) -> Measurements {
    Measurements {
        volume: Volume {
            total_bytes: 2_000 * MIB,
            free_bytes: free_mib * MIB,
            free_inodes: None,
            ballast_bytes: 50 * MIB,
        },
        store: StoreSpace { bytes: 500 * MIB, ..StoreSpace::default() },
        ..Measurements::default()
    }
}

#[test]
fn a_state_ends_only_with_more_space_than_it_began_with() {
    use DiskState::{Open, Paused, Tight};
    let mut state = Open;
    for (free_mib, expected) in [
        (100, Open),
        (99, Tight),
        (124, Tight),
        (25, Tight),
        (24, Paused),
        (31, Paused),
        (32, Tight),
        (125, Open),
        (0, Paused),
        (124, Tight),
    ] {
        state = plan(&DEFAULTS, &Measurements { state, ..disk_with(free_mib) }).state;
        assert_eq!(state, expected, "{free_mib} MiB are free");
    }
}

#[test]
fn a_node_with_free_bytes_pauses_for_any_other_shortage() {
    let roomy = disk_with(1_000);
    let without_inodes = Volume { free_inodes: Some(FREE_INODES_MIN - 1), ..roomy.volume };
    for (measured, cause) in [
        (Measurements { volume: without_inodes, ..roomy }, Cause::NoInodes),
        (Measurements { has_waiting_write: true, ..roomy }, Cause::WriteWaits),
        (Measurements { snapshot_missing_bytes: 1, ..roomy }, Cause::SnapshotTooLarge { missing_bytes: 1 }),
    ] {
        let plan = plan(&DEFAULTS, &measured);
        assert_eq!((plan.state, plan.cause), (DiskState::Paused, Some(cause)));
        assert_eq!((plan.value_bytes, plan.delete_bytes, plan.entry_bytes), (0, 0, 0));
    }
}

#[test]
fn values_leave_the_space_for_compactions_leases_deletes_and_the_ballast() {
    let room_mib = |change: fn(&mut Measurements)| {
        let mut measured = disk_with(1_000);
        change(&mut measured);
        plan(&DEFAULTS, &measured).room_bytes / MIB
    };
    assert_eq!(room_mib(|_| {}), 900);
    assert_eq!(room_mib(|measured| measured.store.headroom_bytes = 70 * MIB), 830);
    assert_eq!(room_mib(|measured| measured.lease_bytes = 80 * MIB), 820);
    assert_eq!(room_mib(|measured| measured.lease_bytes = 800 * MIB), 438, "the setting is the limit");
    assert_eq!(room_mib(|measured| measured.store.record_bytes = 10 * MIB), 860);
    assert_eq!(room_mib(|measured| measured.store.record_bytes = 400 * MIB), 750);
    assert_eq!(room_mib(|measured| measured.volume.ballast_bytes = 10 * MIB), 860);
}

#[test]
fn the_ballast_follows_the_store_and_grows_only_into_the_room() {
    let ballast_mib = |file_mib: u64, store_mib: u64, free_mib| {
        let mut measured = disk_with(free_mib);
        measured.volume.ballast_bytes = file_mib * MIB;
        measured.store.bytes = store_mib * MIB;
        plan(&DEFAULTS, &measured).ballast_bytes / MIB
    };
    assert_eq!(ballast_mib(0, 0, 1_000), 32);
    assert_eq!(ballast_mib(32, 900, 1_000), 50);
    assert_eq!(ballast_mib(50, 0, 1_000), 50, "the store is not open yet");
    assert_eq!(ballast_mib(50, 20, 1_000), 50);
    assert_eq!(ballast_mib(50, 1, 1_000), 32);
    assert_eq!(ballast_mib(10, 900, 130), 10, "its growth would make the node tight");
    assert_eq!(ballast_mib(50, 900, 0), 50, "a running node keeps it");
}

#[test]
fn the_history_keeps_the_room_that_the_node_has_had_recently() {
    let short = Measurements { recent_room_bytes: 900 * MIB, ..disk_with(50) };
    assert_eq!(plan(&DEFAULTS, &short).history_bytes, 450 * MIB);
    assert_eq!(plan(&DEFAULTS, &disk_with(50)).history_bytes, SHARE_BYTES_MIN);
    assert!(
        plan(&DEFAULTS, &disk_with(0)).history_bytes > 2_000 * MIB,
        "a paused node asks for no compaction"
    );

    let with_quota = DiskSettings { quota_bytes: Some(499 * MIB), ..DEFAULTS };
    let over_quota = plan(&with_quota, &Measurements { volume: disk_with(1_000).volume, ..short });
    assert_eq!((over_quota.state, over_quota.history_bytes), (DiskState::Tight, SHARE_BYTES_MIN));
}

#[test]
fn without_a_reserve_only_a_failed_write_stops_values() {
    let off = DiskSettings { free_bytes_min: 0, ..DEFAULTS };
    let full = plan(&off, &disk_with(0));
    assert_eq!((full.state, full.value_bytes, full.ballast_bytes), (DiskState::Open, u64::MAX, 0));
    let waiting = Measurements { has_waiting_write: true, ..disk_with(0) };
    assert_eq!(plan(&off, &waiting).state, DiskState::Paused);
}

#[test]
fn only_a_start_without_the_reserve_releases_ballast() {
    let at_start = |free_mib| ballast_at_start(&DEFAULTS, disk_with(free_mib).volume);
    assert_eq!([32, 31].map(at_start), [50 * MIB, 50 * MIB / 4]);
}

#[test]
fn a_follower_gives_up_its_state_only_for_a_snapshot_that_ends_its_pause() {
    let paused = plan(&DEFAULTS, &disk_with(10));
    let room = |snapshot_mib: u64| paused.room_for_snapshot(snapshot_mib * MIB, 10 * MIB, 60 * MIB);
    assert_eq!(room(9), SnapshotRoom::BesideState);
    assert_eq!(room(37), SnapshotRoom::InPlaceOfState);
    assert_eq!(room(60), SnapshotRoom::Missing { bytes: paused.resume_at_bytes - 9 * MIB });
}

prop_compose! {
    /// A disk of 192 MiB to 12 TiB that is open, with any store.
    fn open_disk()(shift in 0..17_u32, parts in prop::array::uniform5(0..1_000_u64)) -> Measurements {
        let total_bytes = (192 * MIB) << shift;
        let [free, store, records, headroom, leases] = parts;
        let free_bytes = total_bytes / 1_000 * free;
        let bytes = (total_bytes - free_bytes) / 1_000 * store;
        let store = StoreSpace {
            bytes,
            record_bytes: bytes / 1_000 * records,
            headroom_bytes: bytes.min(total_bytes / 20) / 1_000 * headroom,
            applied_index: None,
        };
        let volume = Volume { total_bytes, free_bytes, ..Volume::default() };
        let mut measured = Measurements { volume, store, lease_bytes: MIB / 100 * leases, ..Measurements::default() };
        measured.volume.ballast_bytes = plan(&DEFAULTS, &measured).ballast_bytes;
        measured.volume.free_bytes = free_bytes.max(plan(&DEFAULTS, &measured).open_at_bytes);
        measured
    }
}

fn after_using(measured: &Measurements, bytes: u64) -> DiskPlan {
    let volume = Volume { free_bytes: measured.volume.free_bytes - bytes, ..measured.volume };
    plan(&DEFAULTS, &Measurements { volume, ..*measured })
}

proptest! {
    /// The values, a compaction and then the deletes each take all that they may.
    #[test]
    fn admitted_writes_never_pause_a_node(measured in open_disk()) {
        let open = plan(&DEFAULTS, &measured);
        prop_assert!(open.is_open());
        let filled_bytes = open.value_bytes + measured.store.headroom_bytes;
        let filled = after_using(&measured, filled_bytes);
        prop_assert!(filled.state <= DiskState::Tight && filled.delete_bytes > 0);
        let emptied = after_using(&measured, filled_bytes + filled.delete_bytes);
        prop_assert!(emptied.state == DiskState::Tight && emptied.entry_bytes > 0);
    }

    /// Each share grows for as long as the next plan allows it. The largest use that leaves all of them within their shares is safe.
    #[test]
    fn the_shares_fit_together(measured in open_disk(), permille in 0..1_000_u64) {
        let used_bytes = measured.volume.free_bytes / 1_000 * permille;
        let plan = after_using(&measured, used_bytes);
        // A paused node sets no limit for the history. It stores no entry, so its free space stands in for that share.
        let is_paused = plan.state == DiskState::Paused;
        let history_bytes = if is_paused { plan.free_bytes } else { plan.history_bytes };
        let shares = [
            history_bytes,
            plan.garbage_bytes,
            plan.scrub_bytes,
            plan.scratch_bytes,
            2 * plan.log_bytes,
            plan.catch_up_bytes,
            2 * plan.segment_bytes,
        ];
        let beyond_minimum = shares.iter().map(|share| share.saturating_sub(2 * SHARE_BYTES_MIN));
        if used_bytes <= beyond_minimum.sum() {
            prop_assert!(plan.state != DiskState::Paused && plan.delete_bytes > 0);
        }
    }
}
