//! A follower whose disk is nearly full refuses entries with values. The leader sends them again later.
//!
//! It goes on for longer if the leader cannot commit them without it, because they would block all deletes after them.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::DiskBudget;
use vaultdb_storage::LogId;

use crate::log_entry::LogPayload;
use crate::transport::message::Append;

/// Other followers would have stored the entries within this time.
const COMMIT_WAIT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub struct FollowerSpace {
    /// The leader's commit at the last refusal, and the time of the first refusal with it.
    refused: Mutex<Option<(Option<LogId>, Instant)>>,
}

impl FollowerSpace {
    pub fn takes(&self, disk: &DiskBudget, append: &Append, now: Instant) -> bool {
        let growth = |(_, payload): &(LogId, LogPayload)| match payload {
            LogPayload::Command(command) if command.inner.grows() => command.inner.payload_bytes() as u64,
            _ => 0,
        };
        let bytes: u64 = append.entries.iter().map(growth).sum();
        if bytes == 0 || disk.reserve_replicated(bytes) {
            return true;
        }
        let mut refused = self.refused.lock();
        let since = match *refused {
            Some((commit, since)) if commit == append.leader_commit => since,
            _ => now,
        };
        *refused = Some((append.leader_commit, since));
        let is_uncommitted = append.entries.last().map(|(id, _)| *id) > append.leader_commit;
        is_uncommitted && now >= since + COMMIT_WAIT && !disk.is_exhausted()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vaultdb_kv::{Command, DiskThresholds, DiskUsage, Key};
    use vaultdb_storage::Vote;

    use super::*;
    use crate::log_entry::SharedCommand;

    /// Of entry 5.
    fn append(command: &Command, committed: u64) -> Append {
        let id = |index| LogId { term: 1, index };
        Append {
            vote: Vote { term: 1, node_id: 1, committed: true },
            prev: Some(id(4)),
            entries: vec![(id(5), LogPayload::Command(SharedCommand::new(Arc::new(command.clone()))))],
            leader_commit: Some(id(committed)),
        }
    }

    #[test]
    fn the_last_space_is_only_for_entries_that_block_the_leader() {
        let key = Key::new("k").expect("short");
        let (set, delete) =
            (Command::Set { pairs: vec![(key.clone(), "v".into())] }, Command::Delete { key });
        let (disk, space, start) = (DiskBudget::default(), FollowerSpace::default(), Instant::now());
        let takes = |command, committed, waits| {
            space.takes(&disk, &append(command, committed), start + COMMIT_WAIT * waits)
        };
        let measure = |free_bytes| {
            let usage = DiskUsage { free_bytes, total_bytes: 1_000, read_only: true };
            disk.record(usage, DiskThresholds { read_only: 80, resume: 100 });
        };
        measure(40);
        assert!(takes(&set, 4, 0));
        assert!(!takes(&set, 4, 0), "the first one has taken space");
        assert!(takes(&set, 4, 1), "the leader has not committed it meanwhile");
        assert!(!takes(&set, 5, 2) && !takes(&set, 5, 3), "others have stored it");
        disk.set_exhausted(true);
        assert!(!takes(&set, 4, 4) && !takes(&set, 4, 5));
        assert!(takes(&delete, 4, 5));
    }
}
