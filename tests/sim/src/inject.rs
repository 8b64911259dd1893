//! Injects one fault into the cluster, and ends it.

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use vaultdb_consensus::Consensus;

use crate::cluster::Cluster;
use crate::damage::{damage_log, replace_state};
use crate::events::record;
use crate::faults::{Fault, Kind, Target};
use crate::machine;
use crate::network::Impairment;
use crate::random::Random;
use crate::volume::Pressure;

/// For a clean shutdown.
const STOP_MAX: Duration = Duration::from_secs(10);
/// On a slow link: a million bytes per second.
const SLOW_NS_PER_BYTE: u64 = 1_000;
/// A pause of shared storage reaches its disks within this time.
const STALL_SPREAD_MS: u64 = 100;
const STALL_STEP: Duration = Duration::from_millis(10);
/// From seconds to ten years.
const CLOCK_ERRORS_MS: [i64; 5] = [3_000, 90_000, 3_600_000, 86_400_000, 315_360_000_000];

/// Returns when the fault is over.
pub async fn inject(cluster: &Cluster, mut fault: Fault) {
    let lasts = Duration::from_millis(fault.lasts_ms);
    let node = match fault.target {
        Target::Node(node) => node,
        Target::LeaderOr(node) => cluster.leader().await.unwrap_or(node),
    };
    record(&format!("{fault}, {}", cluster.name(node)));
    let others: Vec<usize> = (0..cluster.count()).filter(|other| *other != node).collect();
    match fault.kind {
        Kind::Kill | Kind::PowerCut => {
            cluster.kill(node, (fault.kind == Kind::PowerCut).then_some(&mut fault.random));
            sleep(lasts).await;
            cluster.start(node);
        }
        Kind::Blackout => black_out(cluster, &mut fault).await,
        Kind::Pause => pause(cluster, node, lasts).await,
        Kind::PauseOthers => drop(join_all(others.iter().map(|other| pause(cluster, *other, lasts))).await),
        Kind::SlowApply => {
            let nodes = others.into_iter().filter(|_| fault.number.is_multiple_of(2)).chain([node]);
            join_all(nodes.map(|node| stall(cluster, node, lasts))).await;
        }
        Kind::ClockJump => jump_clock(cluster, node, &mut fault).await,
        Kind::Restart => restart(cluster, node, lasts).await,
        Kind::Wipe => cluster.replace(node, false).await,
        Kind::Remove => cluster.replace(node, true).await,
        Kind::Isolate | Kind::Split | Kind::Link | Kind::OneWay | Kind::IsolateAll => {
            block(cluster, blocked_directions(&mut fault, node, &others), lasts).await;
        }
        Kind::SlowDisk => slow_disk(cluster, node, fault.random.between(5, 100), lasts).await,
        Kind::StalledDisk => slow_disk(cluster, node, fault.random.between(600, 2_000), lasts).await,
        Kind::SharedStall => stall_all_disks(cluster, lasts, &mut fault.random).await,
        Kind::FullDisk => fill_volume(cluster, node, *fault.random.pick(&Pressure::ALL), lasts).await,
        Kind::FsyncFail => {
            cluster.expect_exit(node);
            cluster.with(node, |node| node.fail_fsync());
        }
        Kind::SlowLink => {
            cluster.network.slow_down(&cluster.addr(node), SLOW_NS_PER_BYTE);
            sleep(lasts).await;
            cluster.network.slow_down(&cluster.addr(node), 0);
        }
        Kind::Loss => {
            cluster.network.lose_many(true);
            sleep(lasts).await;
            cluster.network.lose_many(false);
        }
        Kind::LogDamage => damage_log(cluster, node, lasts, &mut fault.random).await,
        Kind::StateLoss => lose_state(cluster, node, &others, &mut fault).await,
        Kind::LargeLoss => impair(cluster, node, Impairment::LosesLarge, lasts).await,
        Kind::ClosedPort => impair(cluster, node, Impairment::ClosedPort, lasts).await,
        Kind::MoveLeader => move_leader(cluster, node, lasts).await,
    }
    record(&format!("fault {} is over", fault.number));
}

/// Shuts a node down cleanly, which hands over leadership, and starts it again.
async fn restart(cluster: &Cluster, node: usize, pause: Duration) {
    if let Some(client) = cluster.client(node) {
        cluster.expect_exit(node);
        // Killed if it does not stop in time.
        drop(tokio::time::timeout(STOP_MAX, client.shut_down()).await);
    }
    cluster.kill(node, None);
    sleep(pause).await;
    cluster.start(node);
}

/// A leader collects entries meanwhile that the fetched state contradicts.
async fn lose_state(cluster: &Cluster, node: usize, others: &[usize], fault: &mut Fault) {
    block(cluster, blocked_directions(fault, node, others), Duration::from_millis(fault.lasts_ms)).await;
    replace_state(cluster, node, *fault.random.pick(others), &mut fault.random).await;
}

async fn slow_disk(cluster: &Cluster, node: usize, fsync_ms: u64, lasts: Duration) {
    cluster.with(node, |node| node.slow_disk(Some(Duration::from_millis(fsync_ms))));
    sleep(lasts).await;
    cluster.with(node, |node| node.slow_disk(None));
}

async fn fill_volume(cluster: &Cluster, node: usize, pressure: Pressure, lasts: Duration) {
    record(&format!("the volume of {} is short: {pressure:?}", cluster.name(node)));
    let volume = cluster.volume(node);
    volume.begin_pressure(pressure);
    sleep(lasts).await;
    // This also ends a concurrent shortage of the same volume.
    volume.end_pressure();
}

pub async fn stall_all_disks(cluster: &Cluster, lasts: Duration, random: &mut Random) {
    let stall_disk = async |(node, delay_ms)| {
        sleep(Duration::from_millis(delay_ms)).await;
        let end = Instant::now() + lasts;
        // Whenever a sync begins, it ends with the stall.
        while let Some(rest) = end.checked_duration_since(Instant::now()) {
            cluster.with(node, |node| node.slow_disk(Some(rest)));
            sleep(STALL_STEP).await;
        }
        cluster.with(node, |node| node.slow_disk(None));
    };
    let delays = Vec::from_iter((0..cluster.count()).map(|node| (node, random.below(STALL_SPREAD_MS))));
    join_all(delays.into_iter().map(stall_disk)).await;
}

async fn impair(cluster: &Cluster, node: usize, impairment: Impairment, lasts: Duration) {
    cluster.network.impair(&cluster.addr(node), Some(impairment));
    sleep(lasts).await;
    cluster.network.impair(&cluster.addr(node), None);
}

async fn pause(cluster: &Cluster, node: usize, lasts: Duration) {
    let Some(process) = cluster.process(node) else { return };
    machine::pause(process, true);
    sleep(lasts).await;
    machine::pause(process, false);
}

async fn black_out(cluster: &Cluster, fault: &mut Fault) {
    (0..cluster.count()).for_each(|node| cluster.kill(node, Some(&mut fault.random)));
    for node in 0..cluster.count() {
        sleep(Duration::from_millis(fault.random.below(fault.lasts_ms))).await;
        cluster.start(node);
    }
}

async fn move_leader(cluster: &Cluster, node: usize, limit: Duration) {
    let Some(client) = cluster.client(node) else { return };
    let deadline = Instant::now() + limit;
    let moved = client.ask(async move |node| node.transfer_leader(None, deadline).await).await;
    record(&format!("leadership transfer: {moved:?}"));
}

pub async fn stall(cluster: &Cluster, node: usize, lasts: Duration) {
    let Some(client) = cluster.client(node) else { return };
    let stall = move |node: Consensus| {
        let store = node.store();
        let _paused = store.pause_applying();
        std::thread::sleep(lasts);
    };
    client.ask(async move |node| drop(spawn_blocking(move || stall(node)).await)).await;
}

async fn jump_clock(cluster: &Cluster, node: usize, fault: &mut Fault) {
    let ahead_ms = fault.random.pick(&CLOCK_ERRORS_MS) * fault.random.pick(&[1, 1, -1]);
    record(&format!("the clock of {} is ahead by {ahead_ms} ms", cluster.name(node)));
    cluster.set_wall_error(node, ahead_ms);
    sleep(Duration::from_millis(fault.lasts_ms)).await;
    // This also ends a concurrent jump of the same clock.
    cluster.set_wall_error(node, 0);
}

/// The directions (from, to) that a fault blocks.
fn blocked_directions(fault: &mut Fault, node: usize, others: &[usize]) -> Vec<(usize, usize)> {
    let both = |a: usize, b: usize| [(a, b), (b, a)];
    match fault.kind {
        Kind::Split => {
            let (with, against): (Vec<usize>, Vec<usize>) =
                others.iter().partition(|_| fault.random.one_in(2));
            let with = with.into_iter().chain([node]);
            with.flat_map(|a| against.iter().flat_map(move |b| both(a, *b))).collect()
        }
        Kind::IsolateAll => {
            let all = || others.iter().copied().chain([node]);
            all().flat_map(|a| all().filter(move |b| a != *b).map(move |b| (a, b))).collect()
        }
        Kind::Link => both(node, *fault.random.pick(others)).to_vec(),
        Kind::OneWay => {
            let sends = fault.random.one_in(2);
            others.iter().map(|other| if sends { (node, *other) } else { (*other, node) }).collect()
        }
        _ => others.iter().flat_map(|other| both(node, *other)).collect(),
    }
}

async fn block(cluster: &Cluster, directions: Vec<(usize, usize)>, lasts: Duration) {
    let directions: Vec<_> =
        directions.into_iter().map(|(from, to)| (cluster.addr(from), cluster.addr(to))).collect();
    directions.iter().for_each(|(from, to)| cluster.network.block(from, to));
    sleep(lasts).await;
    // This also ends a concurrent fault for the same direction.
    directions.iter().for_each(|(from, to)| cluster.network.unblock(from, to));
}
