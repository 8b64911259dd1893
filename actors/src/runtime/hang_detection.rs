//! Tells an actor that hangs from one on a busy machine.
//!
//! Invariant: the silence of an actor counts against it only while its thread neither runs nor waits for a processor. So
//! an overloaded machine never looks like a hang, however late the answer is. Nor does a lock, unless it is never released.

use std::time::Duration;

use crate::runtime::process_stats::ThreadStats;

/// A thread that has used this much processor time in one turn of its event loop is in an endless loop.
///
/// A probe may wait much longer. It wakes its actor from another thread, and a busy `LocalSet` runs 30 other tasks for each such one.
const COMPUTING_MAX: Duration = Duration::from_secs(10);
/// A thread that is held up for this long is in a deadlock. A new thread would wait for the same lock, so an earlier restart
/// would only make the node exit.
const HELD_UP_MAX: Duration = Duration::from_secs(60);

/// Identifies a turn of an event loop by the time that the loop has worked before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Turn(pub Duration);

/// The time since an actor should have answered. All times are running time of the process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Silence {
    began: Duration,
    still_since: Duration,
    /// The same, but a thread that is held up counts as moving.
    stuck_since: Duration,
    /// Processor time that the thread had used when it was first checked in its current turn, and when it was last checked.
    used: Option<(Duration, Duration)>,
    turn: Turn,
}

impl Silence {
    pub fn new(now: Duration) -> Self {
        Self { began: now, still_since: now, stuck_since: now, used: None, turn: Turn::default() }
    }

    pub fn duration(&self, now: Duration) -> Duration {
        now.saturating_sub(self.began)
    }

    /// Whether the thread has stood still for `still_max`, or is in an endless loop. Called at regular intervals. Without
    /// stats the thread counts as standing still.
    pub fn is_hang(
        &mut self,
        now: Duration,
        thread: Option<(ThreadStats, Turn)>,
        still_max: Duration,
    ) -> bool {
        let mut computed = Duration::ZERO;
        if let Some((ThreadStats { is_runnable, is_held_up, used }, turn)) = thread {
            let (first, last) = self.used.unwrap_or((used, used));
            // A new turn shows that the thread was in no endless loop.
            let first = if turn == self.turn { first } else { used };
            (self.used, self.turn) = (Some((first, used)), turn);
            computed = used.saturating_sub(first);
            if is_runnable || used > last {
                self.still_since = now;
            }
            self.stuck_since = if is_held_up { now } else { self.stuck_since.max(self.still_since) };
        }
        now.saturating_sub(self.stuck_since) >= still_max
            || now.saturating_sub(self.still_since) >= still_max.max(HELD_UP_MAX)
            || computed >= COMPUTING_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STILL_MAX: Duration = Duration::from_millis(700);

    /// The first check, in ms, that finds a hang.
    fn hang_ms(thread: impl Fn(u64) -> Option<ThreadStats>) -> Option<u64> {
        hang_ms_with_turns(thread, |_| 0)
    }

    fn hang_ms_with_turns(
        thread: impl Fn(u64) -> Option<ThreadStats>,
        turn: impl Fn(u64) -> u64,
    ) -> Option<u64> {
        let thread = |ms| Some((thread(ms)?, Turn(Duration::from_millis(turn(ms)))));
        let mut silence = Silence::new(Duration::ZERO);
        let mut is_hang = |ms| silence.is_hang(Duration::from_millis(ms), thread(ms), STILL_MAX);
        (100..100_000).step_by(100).find(|ms| is_hang(*ms))
    }

    fn stats(is_runnable: bool, used_ms: u64) -> Option<ThreadStats> {
        Some(ThreadStats { is_runnable, is_held_up: false, used: Duration::from_millis(used_ms) })
    }

    #[test]
    fn only_a_thread_that_stands_still_hangs() {
        assert_eq!(hang_ms(|_| stats(false, 5)), Some(700), "blocked");
        assert_eq!(hang_ms(|_| None), Some(700), "without stats");
        assert_eq!(hang_ms(|_| stats(true, 5)), None, "waits for a processor");
        assert_eq!(hang_ms(|ms| stats(false, ms / 100)), None, "often waits for a lock, and runs in between");
        assert_eq!(hang_ms(|ms| stats(ms <= 3_000, ms.min(3_000))), Some(3_700), "blocked after a busy time");
    }

    #[test]
    fn a_wait_for_a_lock_is_a_hang_only_if_it_does_not_end() {
        let held_up = |used_ms| stats(false, used_ms).map(|stats| ThreadStats { is_held_up: true, ..stats });
        assert_eq!(hang_ms(|ms| held_up(ms / 30_000)), None, "gets the lock now and then");
        assert_eq!(hang_ms(|_| held_up(5)), Some(60_000));
        assert_eq!(hang_ms(|ms| if ms <= 5_000 { held_up(5) } else { stats(false, 5) }), Some(5_700));
    }

    #[test]
    fn an_endless_loop_is_a_hang() {
        assert_eq!(hang_ms(|ms| stats(true, ms)), Some(10_100));
        assert_eq!(hang_ms(|ms| stats(true, ms / 2)), Some(20_100), "on a busy machine");
    }

    #[test]
    fn only_the_time_of_one_turn_counts_as_an_endless_loop() {
        let busy = |ms| stats(true, ms);
        assert_eq!(hang_ms_with_turns(busy, |ms| ms / 9_000), None, "long turns");
        assert_eq!(hang_ms_with_turns(busy, |ms| ms.min(30_000)), Some(40_000), "no new turn after 30 s");
    }
}
