//! Shortages of disk space on three nodes, one at a time, each with what is promised meanwhile (ADR 38).
//!
//! Every trial ends its shortage, and then waits until the cluster is healthy without an operator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;
use vaultdb_consensus::api::{ClusterStatus, ProposeError};
use vaultdb_consensus::Consensus;
use vaultdb_kv::{Command, DiskState, HistorySpan, Key, Write};

use crate::cluster::{Cluster, REQUEST_MAX};
use crate::events::{fail, record};
use crate::random::Random;
use crate::volume::Pressure;

const POLL: Duration = Duration::from_millis(100);
/// Each such value needs a new segment of the log.
const VALUE_BYTES: usize = 128 << 10;
/// So many values make more history than a node keeps while it refuses values.
const HISTORY_VALUES: usize = 20;
/// So many values are more than a full log can take in the segments that it has.
const FEW_VALUES: usize = 4;
const BRIEF_SHORTAGE: Duration = Duration::from_secs(5);
/// A leader would have given up on a follower within this time.
const LONG_LAG: Duration = Duration::from_secs(15);
/// No follower campaigns after a silence of this length.
const IN_FLIGHT: Duration = Duration::from_millis(50);
/// A write that is promised gets through within this time, which allows for a change of leader.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// The nodes free what they can, and catch up, within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// Every node has measured its volume within this time.
const MEASURED: Duration = Duration::from_secs(2);
/// The clients have this much to fill. More would only take longer.
const ROOM_BYTES: u64 = 12 << 20;
/// So many values are several times the room, even if the log and the history make way.
const FILLING_VALUES_MAX: usize = 4 * ROOM_BYTES as usize / VALUE_BYTES;
const WRITERS_MAX: u64 = 24;
/// Volumes count as filled once no value was accepted for this long. A cleanup of the history takes less.
const FILLED_AFTER: Duration = Duration::from_secs(8);

pub struct SpaceTrials<'a> {
    cluster: &'a Cluster,
    random: Random,
}

fn key(number: usize) -> Key {
    Key::new(format!("space/{number}")).expect("short")
}

fn put(number: usize) -> Write {
    Write::Set { pairs: vec![(key(number), vec![0; VALUE_BYTES].into())] }
}

fn delete(number: usize) -> Write {
    Write::Delete { key: key(number) }
}

impl<'a> SpaceTrials<'a> {
    pub fn new(cluster: &'a Cluster, random: Random) -> Self {
        Self { cluster, random }
    }

    pub async fn fill_leader(&mut self) {
        for pressure in [Pressure::Tight, self.pick_full()] {
            let before = self.make_history().await;
            let leader = self.leader().await;
            self.expect_history_to_stay(before, &[leader], pressure).await;
        }
    }

    pub async fn fill_all(&mut self) {
        for pressure in [Pressure::Tight, self.pick_full()] {
            let before = self.make_history().await;
            self.expect_history_to_stay(before, &self.all(), pressure).await;
        }
    }

    pub async fn take_inodes_of_leader(&mut self) {
        let leader = self.leader().await;
        let others = self.others(leader);
        self.begin_pressure(&[leader], Pressure::NoInodes);
        for _ in 0..2 * FEW_VALUES {
            self.expect_write_through(&others, put(0), WRITE_MAX, "only the first leader lacks inodes").await;
            sleep(BRIEF_SHORTAGE / FEW_VALUES as u32).await;
        }
        self.recover().await;
    }

    pub async fn restart_leader_beside_full_follower(&mut self) {
        let cluster = self.cluster;
        let leader = self.leader().await;
        let full = *self.random.pick(&self.others(leader));
        let installed = self.installed_snapshots(&[full]).await;
        self.begin_pressure(&[full], Pressure::KeptFull);
        cluster.volume(full).budget().wake_watcher();
        for _ in 0..FEW_VALUES {
            self.expect_write_through(&[leader], put(0), WRITE_MAX, "only one follower is full").await;
        }
        cluster.kill(leader, None);
        cluster.start(leader);
        self.move_leadership_to(leader).await;
        sleep(LONG_LAG).await;

        let last_log = self.status(full).await.last_log;
        let ClusterStatus { purged, committed, .. } = self.status(leader).await;
        if last_log >= committed {
            fail("a follower whose volume is full has stored every value");
        }
        if purged > last_log {
            fail(&format!(
                "the log is purged up to {purged}, but a full follower has only {last_log} entries"
            ));
        }
        self.recover().await;
        if self.installed_snapshots(&[full]).await > installed {
            fail("a follower that lacked only a few values has got a snapshot");
        }
    }

    pub async fn tighten_followers(&mut self) {
        let cluster = self.cluster;
        self.expect_write(put(0), WRITE_MAX, "all volumes have room").await;
        let leader = self.leader().await;
        let followers = self.others(leader);
        let installed = self.installed_snapshots(&followers).await;
        let from = cluster.addr(leader);
        followers.iter().for_each(|follower| cluster.network.block(&from, &cluster.addr(*follower)));
        let tighten = async {
            sleep(IN_FLIGHT).await;
            self.begin_pressure(&followers, Pressure::Tight);
            for follower in &followers {
                cluster.volume(*follower).budget().wake_watcher();
            }
            sleep(IN_FLIGHT).await;
            followers.iter().for_each(|follower| cluster.network.unblock(&from, &cluster.addr(*follower)));
        };
        // The value may or may not be committed. Either way, it must not block what follows it.
        let (_, ()) = tokio::join!(self.write_at(leader, put(1)), tighten);
        self.expect_write(delete(0), WRITE_MAX, "both followers have a part of their reserve").await;
        self.wait_for_all("a delete was committed", DiskState::Tight).await;
        if self.installed_snapshots(&followers).await > installed {
            fail("a tight follower has needed a snapshot to get past one value");
        }
        self.recover().await;
    }

    pub async fn fill_equal_volumes(&mut self) {
        self.take_most_room(&self.all()).await;
        // A running node would expect the space back for a minute. For a new process, the volume is simply small.
        for node in self.all() {
            self.cluster.kill(node, None);
            self.cluster.start(node);
        }
        self.fill_and_empty().await;
    }

    /// The followers still expect their space back, so only the deletes are a reason to discard history.
    pub async fn fill_beside_larger_leader(&mut self) {
        let leader = self.leader().await;
        self.take_most_room(&self.others(leader)).await;
        self.fill_and_empty().await;
    }

    /// Takes the same amount from each of these volumes, so that [`ROOM_BYTES`] are left on the fullest.
    async fn take_most_room(&self, nodes: &[usize]) {
        sleep(MEASURED).await;
        let room_bytes = nodes.iter().map(|node| self.cluster.volume(*node).budget().plan().room_bytes).min();
        let surplus_bytes = room_bytes.expect("there are nodes").saturating_sub(ROOM_BYTES);
        nodes.iter().for_each(|node| self.cluster.volume(*node).take(surplus_bytes));
    }

    async fn fill_and_empty(&mut self) {
        sleep(MEASURED).await;
        let keys = self.write_until_refused().await;
        record(&format!("values are refused after {keys} keys"));
        self.wait_for_all("values are refused", DiskState::Tight).await;
        for number in 0..keys {
            self.expect_write(delete(number), WRITE_MAX, "no node is paused").await;
        }
        self.expect_write(put(0), RECOVERY_MAX, "all keys are deleted").await;
        self.recover().await;
    }

    /// Returns the number of keys that may exist.
    async fn write_until_refused(&mut self) -> usize {
        let writers = self.random.between(1, WRITERS_MAX) as usize;
        let mut keys = 0;
        let mut accepted = 0;
        let mut accepted_at = Instant::now();
        loop {
            let node = *self.random.pick(&self.all());
            let results =
                join_all((keys..keys + writers).map(|number| self.write_at(node, put(number)))).await;
            accepted += results.iter().flatten().count();
            if results.iter().any(Result::is_ok) {
                keys += writers;
                accepted_at = Instant::now();
            } else if accepted_at.elapsed() < FILLED_AFTER {
                sleep(5 * POLL).await;
            } else if results.iter().all(|result| matches!(result, Err(ProposeError::OutOfSpace(_)))) {
                return keys + writers;
            } else if accepted_at.elapsed() > RECOVERY_MAX {
                fail(&format!(
                    "values are neither accepted nor refused for a lack of space: {:?}",
                    results[0]
                ));
            }
            if accepted > FILLING_VALUES_MAX {
                fail(&format!("{accepted} values were accepted, for which a majority has no room"));
            }
        }
    }

    /// Makes the history large, and returns its span.
    async fn make_history(&mut self) -> HistorySpan {
        let leader = self.leader().await;
        let history_bytes = async |node: Consensus| {
            let store = node.store();
            let history = store.history().ok()?;
            history.bytes_from(history.span().oldest).ok()
        };
        let client = self.cluster.client(leader).expect("it leads");
        let bytes = client.ask(history_bytes).await.flatten().unwrap_or(0);
        for _ in bytes as usize / VALUE_BYTES..HISTORY_VALUES {
            self.expect_write(put(0), WRITE_MAX, "all volumes have room").await;
        }
        self.span(leader).await
    }

    async fn expect_history_to_stay(&mut self, before: HistorySpan, nodes: &[usize], pressure: Pressure) {
        self.begin_pressure(nodes, pressure);
        sleep(BRIEF_SHORTAGE).await;
        self.recover().await;
        for node in self.all() {
            let oldest = self.span(node).await.oldest;
            if oldest > before.oldest {
                fail(&format!(
                    "the history before revision {oldest} is gone, after {} of the volumes were {pressure:?} for \
                     {BRIEF_SHORTAGE:?}",
                    nodes.len()
                ));
            }
        }
    }

    fn pick_full(&mut self) -> Pressure {
        *self.random.pick(&[Pressure::Full, Pressure::KeptFull])
    }

    fn begin_pressure(&self, nodes: &[usize], pressure: Pressure) {
        for node in nodes {
            record(&format!("the volume of {} is short: {pressure:?}", self.cluster.name(*node)));
            self.cluster.volume(*node).begin_pressure(pressure);
        }
    }

    /// Ends all shortages, and waits until the cluster is healthy.
    async fn recover(&mut self) {
        let cluster = self.cluster;
        record("all volumes have space again");
        self.all().into_iter().for_each(|node| cluster.volume(node).end_pressure());
        self.expect_write(put(0), RECOVERY_MAX, "the shortage has ended").await;
        self.wait_for_all("the shortage has ended", DiskState::Open).await;
    }

    /// Waits until every node has applied what is committed now, and is in the state `worst` or a better one.
    async fn wait_for_all(&self, since: &str, worst: DiskState) {
        let end = Instant::now() + RECOVERY_MAX;
        let committed = self.status(self.leader().await).await.committed;
        for node in self.all() {
            loop {
                let state = self.cluster.volume(node).state();
                let problem = match self.status(node).await.applied {
                    _ if state > worst => format!("is still {}", state.as_str()),
                    applied if applied < committed => {
                        format!("has applied only {applied} of {committed} entries")
                    }
                    _ => break,
                };
                if Instant::now() > end {
                    fail(&format!("{} {problem}, {RECOVERY_MAX:?} after {since}", self.cluster.name(node)));
                }
                sleep(POLL).await;
            }
        }
    }

    async fn expect_write(&mut self, write: Write, limit: Duration, although: &str) {
        self.expect_write_through(&self.all(), write, limit, although).await;
    }

    /// Repeats a write through any of these nodes until it succeeds.
    async fn expect_write_through(&mut self, nodes: &[usize], write: Write, limit: Duration, although: &str) {
        let end = Instant::now() + limit;
        loop {
            let node = *self.random.pick(nodes);
            let Err(error) = self.write_at(node, write.clone()).await else { return };
            if Instant::now() > end {
                let kind = if matches!(write, Write::Delete { .. }) { "delete" } else { "value" };
                fail(&format!("no {kind} gets through within {limit:?}, although {although}: {error}"));
            }
            sleep(POLL).await;
        }
    }

    async fn write_at(&self, node: usize, write: Write) -> Result<(), ProposeError> {
        let client = self.cluster.client(node).expect("all nodes run");
        let result = client.write(Arc::new(Command::from(write)), REQUEST_MAX).await;
        result.unwrap_or(Err(ProposeError::Stopping)).map(drop)
    }

    async fn move_leadership_to(&self, node: usize) {
        let end = Instant::now() + WRITE_MAX;
        loop {
            let leader = self.leader().await;
            if leader == node {
                return;
            }
            let name = self.cluster.name(node);
            let transfer = async |leader: Consensus| {
                leader.transfer_leader(Some(name), Instant::now() + REQUEST_MAX).await
            };
            let result = self.cluster.client(leader).expect("it leads").ask(transfer).await;
            if Instant::now() > end {
                fail(&format!("leadership does not move to {}: {result:?}", self.cluster.name(node)));
            }
            sleep(POLL).await;
        }
    }

    async fn leader(&self) -> usize {
        let end = Instant::now() + WRITE_MAX;
        while Instant::now() < end {
            if let Some(leader) = self.cluster.leader().await {
                return leader;
            }
            sleep(POLL).await;
        }
        fail(&format!("no node has led within {WRITE_MAX:?}"))
    }

    async fn status(&self, node: usize) -> ClusterStatus {
        self.cluster.report(node).await.expect("all nodes run").status
    }

    async fn installed_snapshots(&self, nodes: &[usize]) -> u64 {
        let statuses = join_all(nodes.iter().map(|node| self.status(*node))).await;
        statuses.iter().map(|status| status.transfer_totals.installed).sum()
    }

    async fn span(&self, node: usize) -> HistorySpan {
        let span = async |node: Consensus| node.store().history().map(|history| history.span()).ok();
        let client = self.cluster.client(node).expect("all nodes run");
        let span = client.ask(span).await.flatten();
        span.unwrap_or_else(|| fail(&format!("{} cannot read its history", self.cluster.name(node))))
    }

    fn all(&self) -> Vec<usize> {
        (0..self.cluster.count()).collect()
    }

    fn others(&self, than: usize) -> Vec<usize> {
        self.all().into_iter().filter(|node| *node != than).collect()
    }
}
