//! Bugs that can be planted, to test whether the simulator finds them.

use crate::events::VIOLATION;
use crate::plan::Overrides;
use crate::search::{search, Run};

/// (failpoint, scenario, description)
const BUGS: &[(&str, &str, &str)] = &[
    ("ack-before-fsync", "power", "an append is acknowledged before it is on disk"),
    ("vote-unsaved", "power", "a vote is sent before it is on disk"),
    ("fsync-without-effect", "power", "the disk loses synced data"),
    ("leader-unconfirmed", "partitions", "a leader answers reads without a quorum"),
    ("quorum-too-small", "partitions", "one voter less than a majority confirms a leader"),
    ("reader-unconfirmed", "minorities", "a follower takes the leader's commit index without a majority"),
    ("commit-index-inherited", "regions", "a new leader gives readers the commit index of an earlier term"),
    ("read-before-apply", "partitions", "a read does not wait for the read index"),
    ("staleness-understated", "regions", "staleness counts from the response, not from the request"),
    ("lease-without-end", "partitions", "the lease of a leader never ends"),
    ("stale-cache-fill", "busy", "a read caches an old value after a write"),
    ("cache-outlives-install", "snapshots", "the cache keeps values from before an installed snapshot"),
    ("purge-before-snapshot", "snapshots", "entries are purged before a snapshot has them"),
    ("identity-reused", "wiped", "a node that lost its disk votes under its old id"),
    ("attempt-forgotten", "quiet", "a repeated Idempotency-Key takes effect twice"),
    ("condition-ignored", "quiet", "If-Match is ignored"),
    ("txn-reads-newer", "transactions", "a transaction reads a value that was written after it"),
    ("watch-goes-back", "transactions", "a watch that resumes on a lagging node repeats events"),
    ("watch-skips-compacted", "history", "a slow watch silently skips compacted events"),
    ("time-never-falls", "history", "one clock that was ahead spoils all later times"),
    ("lease-unrenewed", "keepalives", "a keepalive succeeds without effect"),
    ("lease-clock-never-stops", "keepalives", "leases run out while there is no quorum"),
    ("keepalive-waits-for-apply", "keepalives", "leases run out while keepalives wait for a slow apply"),
    ("key-keeps-old-lease", "keepalives", "a key that has a new lease is deleted with the old one"),
    ("lease-ends-with-any-key", "expiring_keys", "the lease of a write ends although it has another key"),
    ("renewed-lease-stays-implicit", "expiring_keys", "a lease that was just renewed ends with its last key"),
    ("lock-out-of-turn", "locks", "a waiter takes the lock when the waiter before it leaves"),
    ("lock-cleanup-unconditional", "locks", "a request is removed by the cleanup of its first attempt"),
    ("priority-without-delay", "zones", "leadership returns to a zone as soon as it is up"),
    ("priority-without-backoff", "flapping", "leadership keeps returning to a zone that keeps failing"),
    ("priority-without-majority", "flapping", "leadership goes to a voter that reaches no majority"),
    ("priority-without-health", "flapping", "leadership returns to a voter whose disk is slow"),
    ("tiebreaker-never-campaigns", "zones", "a tiebreaker does not lead even if no other voter can"),
    ("tiebreaker-keeps-leading", "zones", "a tiebreaker does not hand over"),
    ("lost-zone-removed", "zones", "the members of a lost zone are removed as dead"),
    ("log-end-unchecked", "damage", "a log that has lost its end is used"),
    ("mark-before-sync", "power", "the end mark runs ahead of the log"),
    ("log-not-fitted", "damage", "a fetched state is used with the old term and log"),
    ("forgetting-unnoticed", "gray", "a follower that was set back keeps its vote"),
    ("stalled-leader-stays", "gray", "a leader whose large messages are lost stays"),
    ("uncallable-leader-stays", "gray", "a leader that nobody can call stays"),
    ("resignation-untested", "gray", "a leader blames its network for slow disks"),
    ("history-follows-leader", "space", "the history is discarded as soon as the leader's own disk is tight"),
    ("tight-follower-refuses", "space", "a tight follower refuses a value, and so the deletes after it"),
    ("space-reports-ignored", "space", "a leader admits values by its own disk alone"),
];

/// Plants every bug, or only one, and runs seeds until it is found.
///
/// # Errors
/// If there is no such bug, or a run cannot be started.
pub fn find_all(count: u64, jobs: usize, only: Option<&str>) -> Result<(), String> {
    let bugs: Vec<_> = BUGS.iter().filter(|(name, ..)| only.is_none_or(|only| only == *name)).collect();
    if bugs.is_empty() {
        let known: Vec<&str> = BUGS.iter().map(|(name, ..)| *name).collect();
        return Err(format!("unknown bug; choose from {}", known.join(", ")));
    }
    let mut rows = vec!["| planted bug | scenario | seeds needed |".to_owned(), "|---|---|---|".to_owned()];
    let mut missed = 0;
    for (name, scenario, description) in bugs {
        let run = |seed| Run {
            scenario: (*scenario).to_owned(),
            seed,
            overrides: Overrides::default(),
            bug: Some((*name).to_owned()),
        };
        let found = search((1..=count).map(run), jobs, None, 1).map_err(|e| e.to_string())?;
        let first = found.violations.iter().map(|(run, _)| run.seed).min();
        missed += usize::from(first.is_none());
        let seeds = first.map_or_else(|| format!("more than {count}"), |seed| seed.to_string());
        rows.push(format!("| `{name}`: {description} | {scenario} | {seeds} |"));
    }
    println!("\n{}", rows.join("\n"));
    if missed > 0 {
        std::process::exit(VIOLATION);
    }
    Ok(())
}
