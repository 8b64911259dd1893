//! Decides when the next batch of writes or reads is sent (ADR 45).
//!
//! A batch costs about the same processor time whatever its size. So while time goes into computing, one batch is in flight,
//! and the next one fills up. While time goes into waiting for the network or the disk, batches overlap.
//!
//! Invariant: this only delays a batch, by at most [`STALLED`] after the one before it.

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::timeout_at;

/// After this time the next batch is sent in any case: the quorum of the last one may be gone, and later writes must be in the
/// leader's log when the quorum returns.
const STALLED: Duration = Duration::from_millis(250);
/// The resolution of timers. A shorter wait is not worth an overlap, and a shorter gap cannot be kept.
const TICK: Duration = Duration::from_millis(1);
/// Fewer requests in flight share too few batches to make up for a gap.
const GAP_FROM: usize = 8;
/// From this many batches in flight on, the next ones are spread over the round trip, so that they do not reach the limit.
const SPREAD_FROM: u32 = 16;
const OVERLAP_BATCHES_MAX: u32 = 64;
/// Bounds the memory that a follower's writes take on the leader.
const OVERLAP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The quickest batch is remembered for one to two times this long.
const QUICKEST_KEPT: Duration = Duration::from_secs(2);

/// With fewer requests in flight, latency limits the rate, not the processor, and no batch waits to fill up.
const FILL_FROM: usize = 16;
const FILL_PERCENT: usize = 75;
/// A larger batch saves little more. Two of this size take turns instead: one is replicated while the other one's clients are served.
const FILL_MAX: usize = 112;
const FILL_WAIT_MAX: Duration = Duration::from_millis(2);

/// Used on one thread.
#[derive(Default)]
pub(crate) struct BatchScheduler {
    state: RefCell<State>,
    changed: Notify,
}

impl BatchScheduler {
    /// Called whenever the number of requests that wait for the next batch has changed. `is_full`: no more fit into it.
    pub fn set_waiting(&self, requests: usize, is_full: bool) {
        let mut state = self.state.borrow_mut();
        state.waiting = requests;
        if state.fill.take_if(|fill| is_full || requests >= fill.wanted).is_some() {
            self.changed.notify_waiters();
        }
        state.is_full = is_full;
    }

    /// Returns when the next batch is to be sent.
    pub async fn due(&self) {
        loop {
            let due = self.state.borrow().due();
            let Some(due) = due.filter(|due| *due > Instant::now()) else { return };
            drop(timeout_at(due.into(), self.changed.notified()).await);
        }
    }

    /// The next batch waits for those in flight, and its time is measured anew.
    pub fn forget_latency(&self) {
        self.state.borrow_mut().forget_latency();
    }

    /// Runs a batch in a task of its own. `batch` answers its requests, and returns whether it succeeded.
    pub fn send(self: &Rc<Self>, requests: usize, bytes: usize, batch: impl Future<Output = bool> + 'static) {
        let flight = self.state.borrow_mut().sent(requests, bytes, Instant::now());
        let mut landing = Landing { scheduler: self.clone(), flight, succeeded: false };
        actix_rt::spawn(async move { landing.end(batch.await) });
    }
}

/// Ends a flight when it is dropped, so also if its batch panics.
struct Landing {
    scheduler: Rc<BatchScheduler>,
    flight: Flight,
    succeeded: bool,
}

impl Landing {
    fn end(&mut self, succeeded: bool) {
        self.succeeded = succeeded;
    }
}

impl Drop for Landing {
    fn drop(&mut self) {
        self.scheduler.state.borrow_mut().answered(self.flight, self.succeeded, Instant::now());
        self.scheduler.changed.notify_waiters();
    }
}

#[derive(Clone, Copy)]
struct Flight {
    number: u64,
    sent: Instant,
    requests: usize,
    bytes: usize,
}

/// The clients that were just answered are about to send again.
struct Fill {
    wanted: usize,
    until: Instant,
}

#[derive(Default)]
struct State {
    waiting: usize,
    is_full: bool,
    batches_sent: u64,
    batches_in_flight: u32,
    requests_in_flight: usize,
    bytes_in_flight: usize,
    /// The batch that was sent last, until it is answered.
    last: Option<Flight>,
    fill: Option<Fill>,
    /// `None` after a failure: a batch that may be refused must not be overtaken.
    latency: Option<Latency>,
    /// Only batches with a higher number count for the latency.
    forgotten_at: u64,
}

impl State {
    /// `None` means at once.
    fn due(&self) -> Option<Instant> {
        match &self.last {
            Some(last) => Some(last.sent + self.gap().map_or(STALLED, |gap| gap.min(STALLED))),
            None => self.fill.as_ref().map(|fill| fill.until),
        }
    }

    /// The time between two batches that overlap, if they may. A batch waits for the computing of the one before it, but not
    /// for its waiting. More load makes the gap longer and the batches larger, which takes load away.
    fn gap(&self) -> Option<Duration> {
        let latency = self.latency.as_ref().filter(|latency| latency.is_mostly_waiting())?;
        if self.batches_in_flight >= OVERLAP_BATCHES_MAX || self.bytes_in_flight >= OVERLAP_BYTES_MAX {
            return None;
        }
        Some(match self.batches_in_flight >= SPREAD_FROM {
            true => latency.computing.max(latency.waiting() / SPREAD_FROM),
            false if latency.computing < TICK || self.requests_in_flight < GAP_FROM => Duration::ZERO,
            false => latency.computing,
        })
    }

    fn forget_latency(&mut self) {
        (self.latency, self.forgotten_at) = (None, self.batches_sent);
    }

    fn sent(&mut self, requests: usize, bytes: usize, now: Instant) -> Flight {
        self.batches_sent += 1;
        self.batches_in_flight += 1;
        self.requests_in_flight += requests;
        self.bytes_in_flight += bytes;
        self.fill = None;
        *self.last.insert(Flight { number: self.batches_sent, sent: now, requests, bytes })
    }

    fn answered(&mut self, flight: Flight, succeeded: bool, now: Instant) {
        self.batches_in_flight -= 1;
        self.requests_in_flight -= flight.requests;
        self.bytes_in_flight -= flight.bytes;
        let was_last = self.last.take_if(|last| last.number == flight.number).is_some();
        if flight.number <= self.forgotten_at {
            return;
        }
        if !succeeded {
            return self.forget_latency();
        }
        let latency = self.latency.get_or_insert_with(|| Latency::new(now));
        latency.record(now - flight.sent, now);
        let in_flight = flight.requests + self.waiting;
        let wanted = FILL_MAX.min(in_flight * FILL_PERCENT / 100);
        let has_room = !self.is_full && self.waiting < wanted;
        if was_last && !latency.is_mostly_waiting() && in_flight >= FILL_FROM && has_room {
            self.fill = Some(Fill { wanted, until: now + FILL_WAIT_MAX });
        }
    }
}

/// Divides the time of a batch in two. What even the quickest recent batch took is waiting, and the rest is computing.
struct Latency {
    /// Since `period_began`, and in the period before.
    quickest: [Duration; 2],
    period_began: Instant,
    /// A moving average.
    computing: Duration,
}

impl Latency {
    fn new(now: Instant) -> Self {
        Self { quickest: [Duration::MAX; 2], period_began: now, computing: Duration::ZERO }
    }

    fn waiting(&self) -> Duration {
        self.quickest[0].min(self.quickest[1])
    }

    fn is_mostly_waiting(&self) -> bool {
        self.waiting() > self.computing.max(TICK)
    }

    fn record(&mut self, took: Duration, now: Instant) {
        if now - self.period_began > QUICKEST_KEPT {
            (self.quickest, self.period_began) = ([Duration::MAX, self.quickest[0]], now);
        }
        self.quickest[0] = self.quickest[0].min(took);
        // One pause of a node delays all batches in flight. So the average has a limit, rises slowly and falls quickly.
        let computing = (took - self.waiting()).min(self.waiting() * 4);
        let weight = if computing > self.computing { 8 } else { 2 };
        self.computing = (self.computing * (weight - 1) + computing) / weight;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A state and its clock.
    struct Run(State, Instant);

    impl Run {
        /// Single requests have taken these times in microseconds, one after the other.
        fn after(took_us: &[u64]) -> Self {
            let mut run = Self(State::default(), Instant::now());
            took_us.iter().for_each(|us| run.batch(1, Duration::from_micros(*us)));
            run
        }

        fn batch(&mut self, requests: usize, took: Duration) {
            let flight = self.0.sent(requests, 0, self.1);
            self.1 += took;
            self.0.answered(flight, true, self.1);
        }

        /// Sends a batch, and returns how long the next one waits for it.
        fn wait_behind(&mut self, bytes: usize) -> Duration {
            self.0.sent(1, bytes, self.1);
            self.0.due().expect("a batch is in flight") - self.1
        }
    }

    #[test]
    fn batches_overlap_only_while_time_goes_into_waiting() {
        let loaded = |quickest, usual| [vec![quickest], vec![usual; 50]].concat();
        for took_us in [vec![], loaded(300, 400), loaded(2_000, 6_000)] {
            assert_eq!(Run::after(&took_us).wait_behind(0), STALLED, "{took_us:?}");
        }
        assert_eq!(Run::after(&loaded(20_000, 20_500)).wait_behind(0), Duration::ZERO);
        let mut run = Run::after(&loaded(20_000, 25_000));
        assert!((1..GAP_FROM).all(|_| run.wait_behind(0).is_zero()));
        assert!((4 * MS..=5 * MS).contains(&run.wait_behind(0)));
    }

    #[test]
    fn a_longer_way_is_learned_and_a_pause_is_forgotten() {
        assert_eq!(Run::after(&[vec![300], vec![20_000; 220]].concat()).wait_behind(0), Duration::ZERO);
        let paused = [vec![20_000], vec![240_000; 8], vec![20_000; 2]].concat();
        assert_eq!(Run::after(&paused).wait_behind(0), Duration::ZERO);
    }

    #[test]
    fn the_overlap_has_limits() {
        let mut run = Run::after(&[80_000]);
        let waits: Vec<_> = (0..OVERLAP_BATCHES_MAX).map(|_| run.wait_behind(0)).collect();
        assert_eq!(waits, [vec![Duration::ZERO; 15], vec![5 * MS; 48], vec![STALLED]].concat());
        let mut run = Run::after(&[80_000]);
        let waits = [OVERLAP_BYTES_MAX - 1, 1].map(|bytes| run.wait_behind(bytes));
        assert_eq!(waits, [Duration::ZERO, STALLED]);
    }

    #[test]
    fn after_a_failure_the_next_batch_waits_for_the_last_one_in_flight() {
        let Run(mut state, now) = Run::after(&[20_000]);
        let [_never_answered, first, second, last] = [(); 4].map(|()| state.sent(1, 0, now));
        state.answered(first, false, now);
        state.answered(second, true, now + 20 * MS);
        assert_eq!(state.due(), Some(now + STALLED));
        state.answered(last, false, now);
        assert_eq!(state.due(), None);
    }

    #[test]
    fn only_many_requests_wait_for_a_full_batch_and_only_until_most_are_back() {
        let after = |answered, waiting, took| {
            let mut run = Run::after(&[]);
            run.0.waiting = waiting;
            run.batch(answered, took);
            BatchScheduler { state: run.0.into(), changed: Notify::new() }
        };
        let waits = |scheduler: &BatchScheduler| scheduler.state.borrow().due().is_some();
        for (answered, waiting) in [(1, 0), (FILL_FROM - 1, 0), (25, 75), (1_000, FILL_MAX)] {
            assert!(!waits(&after(answered, waiting, MS)));
        }
        assert!(!waits(&after(60, 40, 20 * MS)));
        for (waiting, is_full, expected) in [(74, false, true), (75, false, false), (41, true, false)] {
            let scheduler = after(60, 40, MS);
            scheduler.set_waiting(waiting, is_full);
            assert_eq!(waits(&scheduler), expected);
        }
    }
}
