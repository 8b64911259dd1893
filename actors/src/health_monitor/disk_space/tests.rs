//! The disk of these tests is a number of free bytes.

use std::sync::atomic::AtomicU64;

use vaultdb_kv::{FaultKind, Faults, Health, StoreSpace};

use super::*;

const MIB: u64 = 1 << 20;
/// The read-only threshold is a twentieth: 100 MiB.
const TOTAL: u64 = 2_000 * MIB;

#[derive(Default)]
struct FakeDisk {
    /// Bytes of files other than the ballast.
    others: AtomicU64,
    ballast: AtomicU64,
    unreadable: AtomicBool,
    ballast_unsupported: AtomicBool,
    attempts: AtomicU64,
}

impl FakeDisk {
    /// The ballast counts as free.
    fn set_free(&self, bytes: u64) {
        self.others.store(TOTAL - bytes, Ordering::Relaxed);
    }
}

impl Disk for Arc<FakeDisk> {
    fn space(&self) -> io::Result<DiskSpace> {
        if self.unreadable.load(Ordering::Relaxed) {
            return Err(io::Error::other("gone"));
        }
        let taken = self.others.load(Ordering::Relaxed) + self.ballast.load(Ordering::Relaxed);
        Ok(DiskSpace { free_bytes: TOTAL.saturating_sub(taken), total_bytes: TOTAL })
    }

    fn ballast_bytes(&self) -> io::Result<u64> {
        Ok(self.ballast.load(Ordering::Relaxed))
    }

    fn resize_ballast(&self, bytes: u64) -> io::Result<()> {
        self.attempts.fetch_add(1, Ordering::Relaxed);
        if self.ballast_unsupported.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.ballast.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}

struct Setup {
    disk: Arc<FakeDisk>,
    faults: Arc<Faults>,
    disk_budget: Arc<DiskBudget>,
    watch: Watch<Arc<FakeDisk>>,
}

fn setup(free_bytes_min: u64, ballast_bytes: u64) -> Setup {
    let disk = Arc::new(FakeDisk::default());
    let faults = Arc::new(Faults::default());
    let disk_budget = Arc::new(DiskBudget::new("node0", faults.clone()));
    let options = SpaceOptions::new("/nowhere".into(), free_bytes_min, ballast_bytes);
    disk_budget.set_store(StoreSpace { bytes: 500 * MIB, ..StoreSpace::default() });
    let watch = Watch::new(disk.clone(), options, disk_budget.clone());
    Setup { disk, faults, disk_budget, watch }
}

impl Setup {
    /// Measures this many free bytes; returns the health and the events if anything changed.
    fn measure(&mut self, free: u64) -> Option<(Health, Vec<EventKind>)> {
        self.disk.set_free(free);
        let change = self.watch.measure()?;
        assert_eq!(change.state.reason.is_none(), change.state.health == Health::Healthy, "{change:?}");
        Some((change.state.health, change.events.into_iter().map(|(kind, _)| kind).collect()))
    }

    fn set_headroom(&self, headroom_bytes: u64) {
        self.disk_budget.set_store(StoreSpace { headroom_bytes, ..self.disk_budget.store() });
    }

    fn refuses(&self) -> bool {
        self.disk_budget.reserve(0).is_some()
    }

    fn ballast(&self) -> u64 {
        self.disk.ballast.load(Ordering::Relaxed)
    }
}

/// Data is refused below the threshold, accepted again a quarter above it, and each change is reported once.
#[test]
fn read_only_with_hysteresis() {
    let mut setup = setup(256 * MIB, 0);
    assert_eq!(setup.measure(TOTAL), None);
    assert_eq!(setup.measure(100 * MIB), None, "exactly at the threshold");
    assert_eq!(setup.measure(100 * MIB - 1), Some((Health::Degraded, vec![EventKind::ReadOnly])));
    let shortage = setup.disk_budget.reserve(0).expect("refused");
    assert_eq!((shortage.free_bytes, shortage.needed_bytes), (100 * MIB - 1, 125 * MIB));
    for free in [110 * MIB, 90 * MIB, 125 * MIB - 1] {
        assert_eq!(setup.measure(free), None);
        assert!(setup.refuses());
    }
    assert_eq!(
        setup.disk_budget.reserve(0).map(|s| s.free_bytes),
        Some(125 * MIB - 1),
        "the latest measurement"
    );
    assert_eq!(setup.measure(125 * MIB), Some((Health::Healthy, vec![EventKind::Recovered])));
    assert!(!setup.refuses());
    assert_eq!(setup.measure(100 * MIB), None);
}

#[test]
fn the_threshold_leaves_room_for_compactions() {
    let mut setup = setup(100 * MIB, 0);
    setup.disk_budget.set_store(StoreSpace { headroom_bytes: 50 * MIB, ..setup.disk_budget.store() });
    assert_eq!(setup.measure(150 * MIB), None);
    assert_eq!(setup.measure(149 * MIB), Some((Health::Degraded, vec![EventKind::ReadOnly])));
    assert_eq!(setup.measure(174 * MIB), None);
    assert_eq!(setup.measure(175 * MIB), Some((Health::Healthy, vec![EventKind::Recovered])));
}

#[test]
fn the_space_of_the_ballast_is_not_for_new_values() {
    let mut setup = setup(100 * MIB, 32 * MIB);
    assert_eq!(setup.measure(132 * MIB), None);
    assert_eq!(setup.ballast(), 32 * MIB);

    assert_eq!(setup.measure(60 * MIB), Some((Health::Degraded, vec![EventKind::ReadOnly])));
    assert_eq!(setup.ballast(), 32 * MIB, "28 MiB are free besides");
    assert_eq!(setup.measure(40 * MIB), Some((Health::Failed, vec![EventKind::Failed])));
    assert_eq!((setup.ballast(), setup.disk_budget.is_exhausted()), (4 * MIB, true));
    assert_eq!(setup.measure(35 * MIB), None, "the critical threshold has a hysteresis, too");
    assert_eq!(setup.measure(40 * MIB), Some((Health::Degraded, vec![EventKind::Degraded])));
    assert!(!setup.disk_budget.is_exhausted());

    assert_eq!(setup.measure(156 * MIB), None);
    assert!(setup.refuses());
    assert_eq!(setup.measure(157 * MIB), Some((Health::Healthy, vec![EventKind::Recovered])));
    assert_eq!(setup.ballast(), 32 * MIB);
}

#[test]
fn the_ballast_grows_with_the_store() {
    let mut setup = setup(80 * MIB, u64::MAX);
    for (store_mib, ballast_mib) in [(0, 32), (900, 40), (0, 40), (1, 32)] {
        setup.disk_budget.set_store(StoreSpace { bytes: store_mib * MIB, ..StoreSpace::default() });
        assert_eq!(setup.measure(TOTAL), None);
        assert_eq!(setup.ballast(), ballast_mib * MIB, "a store of {store_mib} MiB");
    }
}

#[test]
fn the_ballast_holds_what_the_end_of_leases_needs() {
    let mut setup = setup(100 * MIB, 500 * MIB);
    let mut ballast_mib = |lease_mib: u64, free_mib: u64| {
        setup.disk_budget.set_lease_bytes(lease_mib * MIB);
        setup.measure(free_mib * MIB);
        (setup.ballast() / MIB, setup.refuses())
    };
    assert_eq!(ballast_mib(0, 1_000), (50, false));
    assert_eq!(ballast_mib(80, 1_000), (140, false));
    assert_eq!(ballast_mib(85, 1_000), (140, false), "within the margin");
    assert_eq!(ballast_mib(800, 1_000), (500, false), "the setting is the limit");
    assert_eq!(ballast_mib(400, 550), (500, true), "values do not get that space");
    assert_eq!(ballast_mib(80, 550), (140, true), "it shrinks as leases end");
    assert_eq!(ballast_mib(80, 550), (140, false));
    assert_eq!(ballast_mib(80, 140), (6, true), "all of their part is released");
    assert_eq!(ballast_mib(80, 1_000), (140, false));

    let restarted = DiskBudget::new("node0", Arc::default());
    Watch::new(setup.disk.clone(), setup.watch.options.clone(), restarted.into()).measure();
    assert_eq!(setup.ballast(), 140 * MIB, "the leases are not known yet");
}

#[test]
fn the_ballast_holds_what_deletes_of_many_keys_need() {
    let mut setup = setup(80 * MIB, u64::MAX);
    for (record_mib, ballast_mib) in [(1, 40), (8, 76), (400, 175)] {
        setup
            .disk_budget
            .set_store(StoreSpace { record_bytes: record_mib * MIB, ..setup.disk_budget.store() });
        setup.measure(TOTAL);
        assert_eq!(setup.ballast(), ballast_mib * MIB, "records of {record_mib} MiB");
    }
    setup.measure(setup.ballast());
    assert_eq!(setup.ballast(), 5 * MIB);
}

#[test]
fn the_headroom_of_the_store_is_kept_for_the_next_start() {
    let mut setup = setup(80 * MIB, u64::MAX);
    for (headroom_mib, ballast_mib) in [(0, 40), (15, 51), (1, 51), (300, 75), (1, 75)] {
        setup.set_headroom(headroom_mib * MIB);
        setup.measure(TOTAL);
        assert_eq!(setup.ballast(), ballast_mib * MIB, "a headroom of {headroom_mib} MiB");
    }
    for _ in 0..3 {
        setup.measure(setup.ballast());
        assert_eq!(setup.ballast(), 40 * MIB, "another program takes all that is released");
    }
    let restarted = DiskBudget::new("node0", Arc::default());
    let restarted = Watch::new(setup.disk.clone(), setup.watch.options.clone(), restarted.into());
    restarted.make_room_to_start().expect("measured");
    assert_eq!(setup.ballast(), 5 * MIB);
}

#[test]
fn the_next_start_takes_nothing_from_the_running_node() {
    let mut setup = setup(80 * MIB, u64::MAX);
    setup.measure(TOTAL);
    // The disk fills before the file can follow the headroom.
    setup.set_headroom(300 * MIB);
    setup.measure(setup.ballast());
    assert_eq!(setup.ballast(), 5 * MIB);
}

#[test]
fn each_start_on_a_full_disk_releases_half_of_what_is_left() {
    let setup = setup(100 * MIB, 32 * MIB);
    setup.disk.ballast.store(4 * MIB, Ordering::Relaxed);
    for (free_mib, left_mib) in [(4, 2), (4, 2), (2, 1)] {
        setup.disk.set_free(free_mib * MIB);
        setup.watch.make_room_to_start().expect("measured");
        assert_eq!(setup.ballast(), left_mib * MIB);
    }
}

/// 0 disables everything, and deletes the ballast of an earlier run. The disk is measured nevertheless.
#[test]
fn disabled() {
    let mut setup = setup(0, 32 * MIB);
    setup.disk.ballast.store(7, Ordering::Relaxed);
    assert_eq!(setup.measure(0), None);
    assert_eq!((setup.refuses(), setup.ballast()), (false, 0));
    setup.faults.inject(FaultKind::DiskFull, Duration::from_secs(60));
    assert_eq!(setup.measure(MIB), None);
    assert!(!setup.refuses());
    assert_eq!(setup.disk_budget.usage().map(|m| m.total_bytes), Some(TOTAL));
}

/// While the fault is active the disk counts as full.
#[test]
fn full_by_fault() {
    let mut setup = setup(100 * MIB, 32 * MIB);
    assert_eq!(setup.measure(TOTAL), None);
    let fault = setup.faults.inject(FaultKind::DiskFull, Duration::from_secs(60));
    assert!(setup.refuses(), "before the next measurement");
    let both = vec![EventKind::ReadOnly, EventKind::Failed];
    assert_eq!(setup.measure(TOTAL), Some((Health::Failed, both)));
    assert_eq!((setup.disk_budget.usage().map(|m| m.free_bytes), setup.ballast()), (Some(0), 4 * MIB));
    assert!(!setup.disk_budget.is_exhausted(), "the node still replicates");
    setup.faults.clear(fault);
    assert!(setup.refuses(), "until the next measurement");
    assert_eq!(setup.measure(TOTAL), Some((Health::Healthy, vec![EventKind::Recovered])));
    assert_eq!((setup.refuses(), setup.ballast()), (false, 32 * MIB));
}

/// If the disk cannot be measured, the last state stays in force.
#[test]
fn unreadable() {
    let mut setup = setup(100 * MIB, 0);
    assert_eq!(setup.measure(50 * MIB), Some((Health::Degraded, vec![EventKind::ReadOnly])));
    setup.disk.unreadable.store(true, Ordering::Relaxed);
    assert_eq!(setup.measure(TOTAL), Some((Health::Degraded, vec![EventKind::Degraded])));
    assert_eq!(setup.measure(TOTAL), None);
    assert!(setup.refuses());
    setup.disk.unreadable.store(false, Ordering::Relaxed);
    assert_eq!(setup.measure(50 * MIB), Some((Health::Degraded, vec![EventKind::Degraded])));
    assert_eq!(setup.measure(TOTAL), Some((Health::Healthy, vec![EventKind::Recovered])));
}

/// A filesystem that does not support preallocation is asked only once.
#[test]
fn ballast_is_unsupported() {
    let mut setup = setup(100 * MIB, 32 * MIB);
    setup.disk.ballast_unsupported.store(true, Ordering::Relaxed);
    for _ in 0..3 {
        assert_eq!(setup.measure(TOTAL), None);
    }
    assert_eq!((setup.ballast(), setup.disk.attempts.load(Ordering::Relaxed)), (0, 1));
}
