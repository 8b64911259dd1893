//! Remembers that this node's network is impaired, so that it does not lead again at once, and its health shows it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const FIRST: Duration = Duration::from_secs(10);
/// The time doubles with each resignation up to this. It is the first one again after twice as long without any.
const LONGEST: Duration = Duration::from_secs(320);
/// A follower that cannot call its leader is asked to try again well within this time.
const FAILED_CALL_SHOWN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct CampaignBackoff {
    last: Mutex<Option<Resignation>>,
    failed_call: Mutex<Option<Instant>>,
}

#[derive(Debug, Clone, Copy)]
struct Resignation {
    reason: &'static str,
    at: Instant,
    lasts: Duration,
}

impl CampaignBackoff {
    pub fn begin(&self, reason: &'static str, now: Instant) {
        let mut last = self.last.lock();
        let recent = last.filter(|last| now - last.at < 2 * LONGEST);
        let lasts = recent.map_or(FIRST, |recent| LONGEST.min(2 * recent.lasts));
        *last = Some(Resignation { reason, at: now, lasts });
    }

    /// Why this node has resigned, for as long as it should not lead.
    pub fn reason(&self, now: Instant) -> Option<&'static str> {
        self.last.lock().filter(|last| now - last.at < last.lasts).map(|last| last.reason)
    }

    pub fn note_call_of_leader(&self, has_failed: bool, now: Instant) {
        *self.failed_call.lock() = has_failed.then_some(now);
    }

    pub fn describe(&self, now: Instant) -> Option<String> {
        let cannot_call = self.failed_call.lock().is_some_and(|at| now - at < FAILED_CALL_SHOWN);
        match self.reason(now) {
            Some(reason) => Some(format!("this node has given up leadership, because {reason}")),
            None => cannot_call.then(|| "this node cannot call the leader".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_doubles_up_to_a_limit_and_is_forgotten() {
        let (campaign_backoff, mut now) = (CampaignBackoff::default(), Instant::now());
        let lengths = [0, 0, 0, 0, 0, 0, 0, 400].map(|quiet_seconds| {
            now += Duration::from_secs(quiet_seconds);
            let began = now;
            campaign_backoff.begin("it is impaired", now);
            while campaign_backoff.reason(now).is_some() {
                now += Duration::from_secs(1);
            }
            (now - began).as_secs()
        });
        assert_eq!(lengths, [10, 20, 40, 80, 160, 320, 320, 10]);
    }
}
