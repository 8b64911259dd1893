//! Waits until a cluster has copied its source, and shows the progress.
//!
//! Invariant: whenever the wait ends early, the message says that following goes on, or why it does not.

use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::signal::unix::{signal, SignalKind};
use tokio::time::sleep;
use vaultdb_actors::follow::FollowStatus;
use vaultdb_client::Cluster;
use vaultdb_kv::follow::Phase;

use crate::commands::output::{for_text, remark};
use crate::commands::progress;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that is behind its leader still reports the phase from before the start.
const OLD_PHASE_MAX: Duration = Duration::from_secs(3);
/// For how long a copy may have a problem and make no progress. The cluster goes on trying afterwards.
const STALL_MAX: Duration = Duration::from_secs(60);
const GOES_ON: &str = "following goes on: see vaultdb follow status, or end it with vaultdb follow stop";
/// As shells report a program that Ctrl-C has ended.
const EXIT_INTERRUPTED: i32 = 130;

/// Takes and returns the JSON of `GET /v1/follow`.
pub async fn wait_for_copy(cluster: &Cluster, started: Value) -> Result<Value, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())
        .map_err(|error| Failure::Other(format!("cannot listen for signals: {error}; {GOES_ON}")))?;
    tokio::select! {
        copied = poll(cluster, started) => return copied,
        _ = interrupt.recv() => {}
    }
    remark(&format!("interrupted, but {GOES_ON}"));
    Err(Failure::Exit(EXIT_INTERRUPTED))
}

async fn poll(cluster: &Cluster, mut answer: Value) -> Result<Value, Failure> {
    let bar = progress::of_keys("copying");
    let (mut copied_keys, mut last_progress) = (None, Instant::now());
    loop {
        let status: FollowStatus = for_text(&answer)?;
        let is_copying = status.phase == Phase::Copying;
        if status.phase == Phase::Following && status.credentials.as_ref().is_none_or(|it| it.taken) {
            return Ok(answer);
        }
        if is_copying && (status.problem.is_none() || status.copied_keys != copied_keys) {
            (copied_keys, last_progress) = (status.copied_keys, Instant::now());
        }
        if let Some(reason) = reason_to_give_up(&status, last_progress.elapsed()) {
            return Err(Failure::Other(reason));
        }
        if let Some(total) = status.source_keys.filter(|total| bar.length() != Some(*total)) {
            progress::set_total(&bar, total);
        }
        bar.set_position(copied_keys.unwrap_or(0));
        sleep(POLL_INTERVAL).await;
        let polled = cluster.follow().status().await;
        answer = polled.map_err(|error| Failure::Other(format!("{error}; {GOES_ON}")))?;
    }
}

/// `stalled`: the time since the copy was last seen to be well.
fn reason_to_give_up(status: &FollowStatus, stalled: Duration) -> Option<String> {
    let problem = status.problem.as_deref().unwrap_or("see vaultdb follow status");
    match status.phase {
        Phase::Copying | Phase::Following if stalled >= STALL_MAX => {
            Some(format!("the copy makes no progress: {problem}; {GOES_ON}"))
        }
        Phase::Halted if stalled >= OLD_PHASE_MAX => Some(format!("following has halted: {problem}")),
        Phase::None | Phase::Stopped if stalled >= OLD_PHASE_MAX => {
            Some("following has ended: somebody has stopped it, or promoted the cluster".into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_lasting_state_ends_the_wait() {
        for (phase, limit, named) in [
            ("copying", STALL_MAX, "no progress: a key is too large; following goes on"),
            ("halted", OLD_PHASE_MAX, "halted: a key is too large"),
            ("stopped", OLD_PHASE_MAX, "has ended"),
            ("none", OLD_PHASE_MAX, "has ended"),
        ] {
            let status =
                json!({"phase": phase, "source": [], "revision": 1, "problem": "a key is too large"});
            let status: FollowStatus = for_text(&status).expect("a status");
            assert_eq!(reason_to_give_up(&status, limit - POLL_INTERVAL), None);
            assert!(
                reason_to_give_up(&status, limit).is_some_and(|reason| reason.contains(named)),
                "{phase}"
            );
        }
    }
}
