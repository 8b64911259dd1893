//! Replicates to a quorum first. The fastest followers that complete a majority get new entries at once. The others get them
//! after a pause, in fewer and larger appends (ADR 22).
//!
//! Invariant: this only delays appends, each by at most [`PAUSE`]. What is committed remains openraft's decision.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use vaultdb_kv::NodeId;

pub const PAUSE: Duration = Duration::from_millis(10);
/// A follower whose clients have needed the current state gets no pauses for this long.
const HURRY: Duration = Duration::from_millis(50);
/// A follower replaces one of the quorum if it is this many times as fast, or faster by [`LEAD_MIN`]. Less is noise.
const ADVANTAGE_MIN: u32 = 2;
const LEAD_MIN: Duration = Duration::from_millis(2);
/// The latest append counts as one of this many in the average.
const SMOOTHING: u32 = 8;

pub struct Pacing {
    /// Without pre-vote nobody pauses: followers that trail would raise the term again and again, and delay an election for seconds.
    pre_vote: bool,
    /// The voters besides this node. Empty during a change of the voters, so that nobody pauses.
    followers: Mutex<BTreeMap<NodeId, Follower>>,
}

#[derive(Default)]
struct Follower {
    /// Of its appends, on average. `None` until it has answered one, and while it catches up.
    latency: Option<Duration>,
    /// When each of them was sent.
    unanswered: VecDeque<Instant>,
    is_in_quorum: bool,
    hurried: Option<Instant>,
    wake: Arc<Notify>,
}

impl Follower {
    /// Lower is better. One that has stopped answering gets worse with time.
    fn rank(&self, now: Instant) -> Duration {
        let silence = self.unanswered.front().map_or(Duration::ZERO, |sent| now - *sent);
        match self.latency.map(|latency| latency.max(silence)) {
            Some(latency) if self.is_in_quorum => {
                (latency / ADVANTAGE_MIN).max(latency.saturating_sub(LEAD_MIN))
            }
            latency => latency.unwrap_or(Duration::MAX),
        }
    }

    fn is_hurried(&self, now: Instant) -> bool {
        self.hurried.is_some_and(|at| now - at < HURRY)
    }
}

impl Pacing {
    pub fn new(pre_vote: bool) -> Self {
        Self { pre_vote, followers: Mutex::default() }
    }

    pub fn set_voters(&self, me: NodeId, joint: &[BTreeSet<NodeId>]) {
        let others = joint.iter().flatten().filter(|id| joint.len() == 1 && **id != me);
        *self.followers.lock() = others.map(|id| (*id, Follower::default())).collect();
    }

    /// Its stream has failed or begins anew.
    pub fn forget(&self, to: NodeId) {
        self.update(to, |follower| *follower = Follower::default());
    }

    pub fn sent(&self, to: NodeId, now: Instant) {
        self.update(to, |follower| follower.unanswered.push_back(now));
    }

    /// `is_current`: the append reached the commit index, and succeeded.
    pub fn answered(&self, to: NodeId, is_current: bool, now: Instant) {
        self.update(to, |follower| {
            let took = follower.unanswered.pop_front().map(|sent| now - sent).filter(|_| is_current);
            follower.latency =
                took.map(|took| (follower.latency.unwrap_or(took) * (SMOOTHING - 1) + took) / SMOOTHING);
        });
    }

    /// The clients of a follower wait for what it has not received yet.
    pub fn hurry(&self, to: NodeId) {
        self.update(to, |follower| {
            follower.hurried = Some(Instant::now());
            follower.wake.notify_waiters();
        });
    }

    /// Called after each append to a follower that is not catching up.
    pub async fn pause(&self, to: NodeId) {
        if let Some(wake) = self.decide(to, Instant::now()) {
            drop(timeout(PAUSE, wake.notified()).await);
        }
    }

    /// Waits like a follower outside of the quorum, whatever this one's place. For a message that no write waits for.
    pub async fn pause_unless_hurried(&self, to: NodeId) {
        let is_patient = |follower: &&Follower| !follower.is_hurried(Instant::now());
        let wake = self.followers.lock().get(&to).filter(is_patient).map(|follower| follower.wake.clone());
        if let Some(wake) = wake {
            drop(timeout(PAUSE, wake.notified()).await);
        }
    }

    /// Chooses the quorum anew. If the follower is to pause, returns what ends that early.
    fn decide(&self, to: NodeId, now: Instant) -> Option<Arc<Notify>> {
        let mut followers = self.followers.lock();
        let needed = followers.len().div_ceil(2);
        let mut ranked: Vec<_> = followers.values_mut().collect();
        ranked.sort_by_key(|follower| follower.rank(now));
        for (place, follower) in ranked.into_iter().enumerate() {
            if place < needed && !follower.is_in_quorum {
                follower.wake.notify_waiters();
            }
            follower.is_in_quorum = place < needed;
        }
        let follower = followers.get(&to)?;
        let pauses = !follower.is_in_quorum && follower.latency.is_some() && !follower.is_hurried(now);
        (self.pre_vote && pauses).then(|| follower.wake.clone())
    }

    fn update(&self, id: NodeId, change: impl FnOnce(&mut Follower)) {
        if let Some(follower) = self.followers.lock().get_mut(&id) {
            change(follower);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Node 0 leads. Each follower has answered in as many milliseconds as its id.
    fn cluster(voters: u64, now: Instant) -> Pacing {
        let pacing = Pacing::new(true);
        pacing.set_voters(0, &[(0..voters).collect()]);
        for id in 1..voters {
            pacing.sent(id, now);
            pacing.answered(id, true, now + MS * id as u32);
        }
        pacing
    }

    fn paused(pacing: &Pacing, now: Instant) -> Vec<NodeId> {
        (1..9).filter(|id| pacing.decide(*id, now).is_some()).collect()
    }

    #[test]
    fn the_fastest_majority_never_pauses() {
        for voters in 1..8 {
            let now = Instant::now();
            assert_eq!(paused(&cluster(voters, now), now), Vec::from_iter(voters / 2 + 1..voters));
        }
    }

    #[test]
    fn a_follower_that_hangs_fails_or_lags_is_replaced() {
        let now = Instant::now();
        let faults: [&dyn Fn(&Pacing); 3] =
            [&|pacing| pacing.sent(1, now), &|pacing| pacing.forget(1), &|pacing| {
                pacing.answered(1, false, now)
            }];
        for fault in faults {
            let pacing = cluster(5, now);
            let wake = pacing.decide(3, now).expect("it pauses");
            let woken = wake.notified();
            fault(&pacing);
            assert!(pacing.decide(4, now + PAUSE).is_some());
            assert!(woken.now_or_never().is_some());
        }
    }

    #[test]
    fn a_nearer_follower_that_returns_takes_the_place_of_a_farther_one() {
        for (near_ms, far_ms, expected) in [(1, 30, 2), (12, 20, 2), (77, 80, 2), (19, 20, 1), (2, 3, 1)] {
            let (pacing, now) = (Pacing::new(true), Instant::now());
            pacing.set_voters(0, &[(0..3).collect()]);
            let answer = |id, ms| {
                pacing.sent(id, now);
                pacing.answered(id, true, now + MS * ms);
                paused(&pacing, now)
            };
            assert!(answer(2, far_ms).is_empty());
            assert_eq!(answer(1, near_ms), [expected], "{near_ms} and {far_ms} ms");
        }
    }

    /// The test never yields, so no pause ends by its time.
    #[tokio::test]
    async fn a_commit_waits_until_the_clients_of_the_follower_need_it() {
        let now = Instant::now();
        let pacing = cluster(5, now);
        paused(&pacing, now);
        let mut wait = Box::pin(pacing.pause_unless_hurried(1));
        assert!((&mut wait).now_or_never().is_none());
        paused(&pacing, now);
        assert!((&mut wait).now_or_never().is_none(), "an append to another follower ends nothing");
        pacing.hurry(1);
        assert!(wait.now_or_never().is_some());
    }

    #[test]
    fn nobody_pauses_without_pre_vote() {
        let now = Instant::now();
        assert!(paused(&Pacing { pre_vote: false, ..cluster(5, now) }, now).is_empty());
    }

    #[test]
    fn nobody_pauses_while_its_clients_wait_or_the_voters_change() {
        let now = Instant::now();
        let pacing = cluster(5, now);
        pacing.hurry(3);
        assert_eq!((paused(&pacing, now), paused(&pacing, Instant::now() + HURRY)), (vec![4], vec![3, 4]));
        pacing.set_voters(0, &[(0..5).collect(), (0..4).collect()]);
        assert!(pacing.followers.lock().is_empty());
    }
}
