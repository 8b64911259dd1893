//! Faults of whole sites, one at a time, each with what must hold meanwhile. The zone of the first node is the preferred one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;
use vaultdb_consensus::{Consensus, Site};
use vaultdb_kv::{Command, Key, Write};

use crate::cluster::{Cluster, REQUEST_MAX};
use crate::events::{fail, record};
use crate::faults::Trial;
use crate::inject::{stall, stall_all_disks};
use crate::network::Impairment;
use crate::node::{LOG_QUEUE_BYTES, PRIORITY_DELAY};
use crate::random::Random;
use crate::space_trials::SpaceTrials;
use crate::volume::Pressure;

const POLL: Duration = Duration::from_millis(100);
/// Until a leader takes writes after a fault, and until a tiebreaker has handed over.
const FAILOVER_MAX: Duration = Duration::from_secs(5);
/// More than the longest backoff.
const RETURN_MAX: Duration = Duration::from_secs(90);
/// How long a fault lasts, and how long a leader must stay.
const WATCHED: Duration = Duration::from_secs(5);
/// Long enough for an election.
const OUTAGE: Duration = Duration::from_secs(1);
const FLICKERING: Duration = Duration::from_secs(20);
/// With waits of 1, 2, 4 and 8 s, the fifth is not over within [`FLICKERING`].
const RETURNS_MAX: usize = 4;
/// Longer than a leader's disk may stand still.
const SLOW_FSYNC: Duration = Duration::from_millis(900);
/// Just shorter than that.
const TOLERATED_FSYNC: Duration = Duration::from_millis(450);
/// Just too long for a voter that is fit to lead.
const UNFIT_FSYNC: Duration = Duration::from_millis(300);
const SHARED_STALL_SECONDS: [u64; 6] = [3, 3, 3, 3, 5, 8];
/// Long enough for a leader to test its network.
const STALLING_FSYNC: Duration = Duration::from_secs(3);
/// Until another node takes writes, as the manual promises.
const LARGE_LOSS_MAX: Duration = Duration::from_secs(10);
const CLOSED_PORT_MAX: Duration = Duration::from_secs(2);

pub struct Trials<'a> {
    pub cluster: &'a Cluster,
    /// By node.
    pub sites: &'a [Site],
}

impl Trials<'_> {
    /// Begins and ends with a leader of the highest priority.
    pub async fn run(&self, trials: &[Trial], mut random: Random) {
        let mut space = SpaceTrials::new(self.cluster, Random::new(random.clone().next(), "space"));
        for trial in trials {
            self.wait_for_preferred().await;
            record(&format!("trial {trial:?}"));
            match trial {
                Trial::ZoneLoss => self.lose_each_zone(&mut random).await,
                Trial::LoneTiebreaker => self.leave_tiebreaker_ahead().await,
                Trial::NoMajority => self.return_without_majority().await,
                Trial::SlowZone => self.slow_preferred_zone().await,
                Trial::Flicker => self.flicker().await,
                Trial::LargeLoss => self.impair_leader(Impairment::LosesLarge, LARGE_LOSS_MAX).await,
                Trial::ClosedPort => self.impair_leader(Impairment::ClosedPort, CLOSED_PORT_MAX).await,
                Trial::SlowEverywhere => self.slow_all_disks().await,
                Trial::SetBack => self.set_follower_back().await,
                Trial::SharedStall => self.pause_shared_storage(&mut random).await,
                Trial::HungWithFullQueue => self.hang_with_full_queue().await,
                Trial::StalledSuccessor => self.hand_over_beside_stalled_stores().await,
                Trial::HungAmongSlow => self.hang_among_slow_disks().await,
                Trial::LossyAmongSlow => self.lose_packets_among_slow_disks().await,
                Trial::NobodyFit => self.impair_all_differently().await,
                Trial::LeaderFilled => space.fill_leader().await,
                Trial::AllFilled => space.fill_all().await,
                Trial::NoInodes => space.take_inodes_of_leader().await,
                Trial::FullFollower => space.restart_leader_beside_full_follower().await,
                Trial::TightFollowers => space.tighten_followers().await,
                Trial::FilledByClients => space.fill_equal_volumes().await,
                Trial::LargerLeader => space.fill_beside_larger_leader().await,
            }
        }
        self.wait_for_preferred().await;
        self.expect_no_election(WATCHED, "the preferred voter leads, and nothing has failed").await;
    }

    async fn lose_each_zone(&self, random: &mut Random) {
        let mut zones: Vec<Vec<usize>> = self.all().into_iter().map(|node| self.zone_of(node)).collect();
        zones.dedup();
        for zone in zones {
            self.wait_for_preferred().await;
            let (others, loses_power) = (self.others(&zone), random.one_in(2));
            record(&format!(
                "the nodes {zone:?} lose their {}",
                if loses_power { "power" } else { "network" }
            ));
            match loses_power {
                true => zone.iter().for_each(|node| self.cluster.kill(*node, Some(random))),
                false => self.cut(&zone, &others),
            }
            self.wait_for_regular_leader(&others).await;
            sleep(WATCHED).await;
            self.wait_for_best_leader(&others).await;
            zone.iter().for_each(|node| self.cluster.start(*node));
            self.heal();
            self.expect_no_election(PRIORITY_DELAY * 9 / 10, "the zone has only just returned").await;
        }
    }

    async fn leave_tiebreaker_ahead(&self) {
        let preferred = self.zone_of(0);
        let (tiebreakers, behind): (Vec<usize>, Vec<usize>) =
            self.others(&preferred).into_iter().partition(|node| self.sites[*node].is_tiebreaker);
        self.cut(&preferred, &behind);
        // This commits an entry that they lack.
        self.wait_for_regular_leader(&preferred).await;
        let term = self.cluster.invariants.last_term();
        preferred.iter().for_each(|node| self.cluster.kill(*node, None));
        self.wait_for_regular_leader(&behind).await;
        let first = self.cluster.invariants.leader_after(term);
        if !tiebreakers.iter().any(|node| Some(self.cluster.id(*node)) == first) {
            fail(&format!("node {first:?} has led first, but only the tiebreaker had all committed entries"));
        }
        self.heal();
        preferred.iter().for_each(|node| self.cluster.start(*node));
    }

    async fn return_without_majority(&self) {
        let (preferred, others) = (self.zone_of(0), self.others(&self.zone_of(0)));
        preferred.iter().for_each(|node| self.cut(&[*node], &self.others(&[*node])));
        let leader = self.wait_for_best_leader(&others).await;
        self.each_direction(&preferred, &[leader], |from, to| self.cluster.network.unblock(from, to));
        self.expect_no_election(WATCHED, "no preferred voter reaches a majority").await;
        if !self.write_at(leader).await {
            fail("the leader takes no writes while no preferred voter reaches a majority");
        }
        self.heal();
    }

    async fn slow_preferred_zone(&self) {
        let preferred = self.zone_of(0);
        let slow_down =
            |fsync| preferred.iter().for_each(|node| self.cluster.with(*node, |node| node.slow_disk(fsync)));
        slow_down(Some(SLOW_FSYNC));
        self.wait_for_best_leader(&self.others(&preferred)).await;
        self.expect_no_election(2 * WATCHED, "the disks of the preferred voters are slow").await;
        slow_down(None);
    }

    async fn flicker(&self) {
        let (preferred, end) = (self.zone_of(0), Instant::now() + FLICKERING);
        let mut outages = 0;
        while Instant::now() < end {
            if self.cluster.leader().await.is_some_and(|leader| preferred.contains(&leader)) {
                outages += 1;
                self.cut(&preferred, &self.others(&preferred));
                sleep(OUTAGE).await;
                self.wait_for_regular_leader(&self.others(&preferred)).await;
                self.heal();
            }
            sleep(POLL).await;
        }
        if outages > 1 + RETURNS_MAX {
            fail(&format!(
                "leadership flaps: it has left the preferred zone {outages} times in {FLICKERING:?}"
            ));
        }
    }

    async fn impair_leader(&self, impairment: Impairment, limit: Duration) {
        let leader = self.wait_for_regular_leader(&self.all()).await;
        self.cluster.network.impair(&self.cluster.addr(leader), Some(impairment));
        self.wait_for_leader(&self.others(&[leader]), limit, "with an intact network").await;
        self.expect_no_election(4 * WATCHED, "only the former leader is impaired").await;
        self.cluster.network.impair(&self.cluster.addr(leader), None);
        sleep(WATCHED).await;
    }

    async fn slow_all_disks(&self) {
        let slow_down = |fsync| {
            self.all().into_iter().for_each(|node| self.cluster.with(node, |node| node.slow_disk(fsync)))
        };
        slow_down(Some(STALLING_FSYNC));
        for node in self.all().into_iter().cycle().take(15) {
            sleep(OUTAGE).await;
            if let Some(network_fault) =
                self.cluster.report(node).await.and_then(|report| report.status.network_fault)
            {
                fail(&format!("only the disks are slow, but {network_fault}"));
            }
        }
        slow_down(None);
        sleep(2 * WATCHED).await;
    }

    async fn pause_shared_storage(&self, random: &mut Random) {
        for lasts in SHARED_STALL_SECONDS.map(Duration::from_secs) {
            let stall = stall_all_disks(self.cluster, lasts, random);
            tokio::join!(stall, self.expect_no_election(lasts + OUTAGE, "all disks have paused together"));
        }
    }

    async fn hang_with_full_queue(&self) {
        let leader = self.wait_for_regular_leader(&self.all()).await;
        let slow_down = |fsync| self.cluster.with(leader, |node| node.slow_disk(fsync));
        slow_down(Some(TOLERATED_FSYNC));
        let fill_and_hang = async {
            sleep(POLL).await;
            slow_down(Some(3 * FAILOVER_MAX));
            join_all((0..4).map(|_| self.write_bytes_at(leader, LOG_QUEUE_BYTES / 5))).await;
        };
        // The small write begins the slow sync.
        tokio::join!(self.write_at(leader), fill_and_hang);
        self.wait_for_leader(&self.others(&[leader]), FAILOVER_MAX, "whose disk works").await;
        slow_down(None);
        sleep(3 * FAILOVER_MAX).await;
    }

    async fn hang_among_slow_disks(&self) {
        let leader = self.wait_for_regular_leader(&self.all()).await;
        for node in self.all() {
            let fsync = if node == leader { 4 * FAILOVER_MAX } else { UNFIT_FSYNC };
            self.cluster.with(node, |node| node.slow_disk(Some(fsync)));
        }
        self.wait_for_leader(&self.others(&[leader]), 3 * FAILOVER_MAX, "with a slow disk").await;
        for node in self.all() {
            self.cluster.with(node, |node| node.slow_disk(None));
        }
        sleep(4 * FAILOVER_MAX).await;
    }

    async fn lose_packets_among_slow_disks(&self) {
        let cluster = self.cluster;
        let lossy = self.wait_for_regular_leader(&self.all()).await;
        let others = self.others(&[lossy]);
        let slow_down =
            |fsync| others.iter().for_each(|node| cluster.with(*node, |node| node.slow_disk(fsync)));
        cluster.network.impair(&cluster.addr(lossy), Some(Impairment::LosesLarge));
        self.wait_for_leader(&others, 2 * LARGE_LOSS_MAX, "with an intact network").await;
        slow_down(Some(2 * SLOW_FSYNC));
        self.expect_no_election(4 * WATCHED, "the only fast disk is behind an impaired network").await;
        slow_down(None);
        cluster.network.impair(&cluster.addr(lossy), None);
        sleep(WATCHED).await;
    }

    async fn hand_over_beside_stalled_stores(&self) {
        for position in 0..self.sites.len() - 1 {
            let leader = self.wait_for_regular_leader(&self.all()).await;
            let stalled = self.others(&[leader])[position];
            let hand_over = async {
                sleep(OUTAGE).await;
                self.write_at(leader).await;
                sleep(OUTAGE).await;
                let transfer =
                    async |node: Consensus| node.transfer_leader(None, Instant::now() + REQUEST_MAX).await;
                self.cluster.client(leader)?.ask(transfer).await?.ok()
            };
            let ((), successor) = tokio::join!(stall(self.cluster, stalled, WATCHED), hand_over);
            if successor.as_ref().is_none_or(|name| *name == self.cluster.name(stalled)) {
                fail(&format!(
                    "the successor is {successor:?}, and {} applies nothing",
                    self.cluster.name(stalled)
                ));
            }
            sleep(OUTAGE).await;
        }
    }

    async fn impair_all_differently(&self) {
        let cluster = self.cluster;
        let full = self.wait_for_regular_leader(&self.all()).await;
        let [slow, down] = self.others(&[full])[..] else { fail("this trial needs three nodes") };
        cluster.kill(down, None);
        cluster.with(slow, |node| node.slow_disk(Some(SLOW_FSYNC)));
        cluster.volume(full).begin_pressure(Pressure::Tight);
        self.expect_no_election(4 * WATCHED, "no voter is fit to lead").await;
        cluster.start(down);
        self.wait_for_leader(&[down], 3 * FAILOVER_MAX, "without a fault").await;
        cluster.with(slow, |node| node.slow_disk(None));
        cluster.volume(full).end_pressure();
    }

    async fn set_follower_back(&self) {
        let cluster = self.cluster;
        let follower = self.others(&[self.wait_for_regular_leader(&self.all()).await])[0];
        cluster.kill(follower, None);
        let older = cluster.with(follower, |node| node.copy_disk());
        cluster.start(follower);
        sleep(WATCHED).await;
        cluster.kill(follower, None);
        cluster.with(follower, |node| node.set_disk(older));
        cluster.start(follower);
        cluster.expect_exit(follower);
        let end = Instant::now() + WATCHED;
        while cluster.process(follower).is_some() {
            if Instant::now() > end {
                fail("a follower that has lost acknowledged entries keeps its vote");
            }
            sleep(POLL).await;
        }
        cluster.rebuild(follower).await;
        sleep(WATCHED).await;
    }

    async fn wait_for_preferred(&self) {
        self.wait_for_best_leader(&self.all()).await;
        let end = Instant::now() + FAILOVER_MAX;
        while !self.knows_all_sites().await {
            if Instant::now() > end {
                fail("not every node reaches all members and knows their sites");
            }
            sleep(POLL).await;
        }
    }

    async fn knows_all_sites(&self) -> bool {
        for node in self.all() {
            let Some(report) = self.cluster.report(node).await else { return false };
            let is_known = |other: usize| {
                let mut members = report.status.members.iter().filter(|member| member.reachable);
                members.any(|m| {
                    m.member.id == self.cluster.id(other) && m.site.as_ref() == Some(&self.sites[other])
                })
            };
            if !self.all().into_iter().all(is_known) {
                return false;
            }
        }
        true
    }

    async fn wait_for_best_leader(&self, among: &[usize]) -> usize {
        let priority = |node: &usize| self.sites[*node].leader_priority;
        let highest = among.iter().map(priority).max();
        let best: Vec<usize> = among.iter().copied().filter(|node| Some(priority(node)) == highest).collect();
        self.wait_for_leader(&best, RETURN_MAX, "of the highest priority").await
    }

    /// One that is no tiebreaker.
    async fn wait_for_regular_leader(&self, among: &[usize]) -> usize {
        let regular: Vec<usize> =
            among.iter().copied().filter(|node| !self.sites[*node].is_tiebreaker).collect();
        self.wait_for_leader(&regular, FAILOVER_MAX, "that remains and is no tiebreaker").await
    }

    /// Returns once one of these nodes leads and has committed a write.
    async fn wait_for_leader(&self, among: &[usize], limit: Duration, described: &str) -> usize {
        let end = Instant::now() + limit;
        while Instant::now() < end {
            match self.cluster.leader().await {
                Some(leader) if among.contains(&leader) && self.write_at(leader).await => return leader,
                _ => sleep(POLL).await,
            }
        }
        fail(&format!("no voter {described} has led and taken a write within {limit:?}"))
    }

    async fn write_at(&self, node: usize) -> bool {
        self.write_bytes_at(node, 0).await
    }

    async fn write_bytes_at(&self, node: usize, bytes: usize) -> bool {
        let Some(client) = self.cluster.client(node) else { return false };
        let write = Write::Set { pairs: vec![(Key::new("trial").expect("short"), vec![0; bytes].into())] };
        let propose = async move |node: Consensus| {
            let now = Instant::now();
            node.propose(vec![Arc::new(Command::from(write))], now, now + REQUEST_MAX).await
        };
        matches!(client.ask(propose).await.as_deref(), Some([Ok(_)]))
    }

    async fn expect_no_election(&self, within: Duration, although: &str) {
        let term = self.cluster.invariants.last_term();
        sleep(within).await;
        if let Some(leader) = self.cluster.invariants.leader_after(term) {
            let elections = self.cluster.invariants.last_term() - term;
            fail(&format!(
                "leadership has moved to node {leader} (elections: {elections}), although {although}"
            ));
        }
    }

    fn all(&self) -> Vec<usize> {
        (0..self.sites.len()).collect()
    }

    fn zone_of(&self, node: usize) -> Vec<usize> {
        self.all().into_iter().filter(|other| self.sites[*other].zone == self.sites[node].zone).collect()
    }

    fn others(&self, than: &[usize]) -> Vec<usize> {
        self.all().into_iter().filter(|node| !than.contains(node)).collect()
    }

    fn cut(&self, left: &[usize], right: &[usize]) {
        self.each_direction(left, right, |from, to| self.cluster.network.block(from, to));
    }

    fn heal(&self) {
        self.each_direction(&self.all(), &self.all(), |from, to| self.cluster.network.unblock(from, to));
    }

    fn each_direction(&self, left: &[usize], right: &[usize], change: impl Fn(&str, &str)) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            let (a, b) = (self.cluster.addr(a), self.cluster.addr(b));
            change(&a, &b);
            change(&b, &a);
        }
    }
}
