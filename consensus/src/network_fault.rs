//! Remembers that this node's network is impaired, so that it does not lead again at once, and its health shows it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A leader that has resigned because of its network is not fit to lead for this long.
const RESIGNATION_KEPT: Duration = Duration::from_secs(10);
/// A follower that cannot call its leader is asked to try again well within this time.
const FAILED_CALL_SHOWN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct NetworkFault {
    last: Mutex<Option<Resignation>>,
    failed_call: Mutex<Option<Instant>>,
}

#[derive(Debug, Clone, Copy)]
struct Resignation {
    reason: &'static str,
    at: Instant,
}

impl NetworkFault {
    pub fn note_resignation(&self, reason: &'static str, now: Instant) {
        *self.last.lock() = Some(Resignation { reason, at: now });
    }

    /// Why this node has resigned, for as long as it should not lead.
    pub fn resignation(&self, now: Instant) -> Option<&'static str> {
        self.last.lock().filter(|last| now - last.at < RESIGNATION_KEPT).map(|last| last.reason)
    }

    /// Only resignations of this process count.
    pub fn has_ever_resigned(&self) -> bool {
        self.last.lock().is_some()
    }

    pub fn note_call_of_leader(&self, has_failed: bool, now: Instant) {
        *self.failed_call.lock() = has_failed.then_some(now);
    }

    pub fn describe(&self, now: Instant) -> Option<String> {
        let cannot_call = self.failed_call.lock().is_some_and(|at| now - at < FAILED_CALL_SHOWN);
        match self.resignation(now) {
            Some(reason) => Some(format!("this node has given up leadership, because {reason}")),
            None => cannot_call.then(|| "this node cannot call the leader".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resignation_is_forgotten() {
        let (fault, now) = (NetworkFault::default(), Instant::now());
        fault.note_resignation("it is impaired", now);
        let known = [9, 10].map(|seconds| fault.resignation(now + Duration::from_secs(seconds)));
        assert_eq!(known, [Some("it is impaired"), None]);
    }
}
