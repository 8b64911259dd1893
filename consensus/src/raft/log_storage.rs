//! openraft's log storage over [`vaultdb_storage::log::LogStore`].
//!
//! Invariant: a vote is durable before `save_vote` returns, an append before its callback is called. That the leader a node voted
//! for was elected is no vote: it becomes durable with the leader's first entry.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::time::Instant;

use futures::{stream, Stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use vaultdb_kv::failpoint;
use vaultdb_storage::log::{LogStore, Payload};
use vaultdb_storage::{DamageKind, LogId, StateMachine, Vote};

use super::log_progress::LogProgress;
use super::type_config::{
    log_id, raft_log_id, raft_vote, vote, Entry, EntryPayload, RaftLogId, RaftVote, TypeConfig,
};
use crate::log_entry::{LogPayload, SharedCommand};
use crate::tasks::spawn_blocking;
use crate::write_latency::{Stage, Stages};

/// Most bytes of entries in one append request or one step of replay.
pub const READ_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Of the commands that wait in openraft to be applied. Further ones stay in the log until their turn.
const LOADED_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Clone)]
pub struct LogAdapter {
    log: Arc<dyn LogStore<LogPayload>>,
    /// Marked as corrupt, with the log, once an entry is not what was written.
    store: Arc<StateMachine>,
    stages: Arc<Stages>,
    pub progress: Arc<LogProgress>,
    /// For each read whose commands may not be applied yet: the index after its last entry, and their size.
    loaded: Vec<(u64, usize)>,
}

impl LogAdapter {
    pub fn new(log: Arc<dyn LogStore<LogPayload>>, store: Arc<StateMachine>, stages: Arc<Stages>) -> Self {
        Self { log, store, stages, progress: Arc::default(), loaded: Vec::new() }
    }

    /// Returns at least one entry of the range, if the log has any.
    pub(super) async fn read(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let stored = if self.log.is_cached(&range) {
            self.log.read(range, READ_BYTES_MAX)
        } else {
            // Heartbeats run on this thread, so it must not wait for the disk.
            let log = self.log.clone();
            spawn_blocking(move || log.read(range, READ_BYTES_MAX)).await?
        };
        let read = stored.and_then(|entries| {
            let entry =
                |(id, payload): (LogId, LogPayload)| Ok(Entry::new(raft_log_id(id), payload.try_into()?));
            entries.into_iter().map(entry).collect()
        });
        read.inspect_err(|error: &io::Error| {
            if error.kind() == io::ErrorKind::InvalidData {
                self.store.report_damage(DamageKind::Files, format!("the Raft log is corrupt: {error}"));
            }
        })
    }

    /// openraft keeps all entries of a range in memory, whatever their size. So a command that exceeds `room_bytes` is replaced by a
    /// placeholder, and the state machine reads it when it needs it.
    async fn read_all(&self, mut range: Range<u64>, room_bytes: &mut usize) -> io::Result<Vec<Entry>> {
        let mut all = Vec::new();
        loop {
            let mut entries = self.read(range.clone()).await?;
            range.start = entries.last().map_or(range.end, |last| last.log_id.index() + 1);
            for entry in &mut entries {
                let EntryPayload::Normal(command) = &mut entry.payload else { continue };
                match room_bytes.checked_sub(command.weight()) {
                    Some(left) => *room_bytes = left,
                    None => *command = SharedCommand::placeholder(),
                }
            }
            if all.is_empty() {
                all = entries;
            } else {
                all.append(&mut entries);
            }
            if range.is_empty() {
                return Ok(all);
            }
            // Heartbeats run on this thread, too.
            yield_now().await;
        }
    }
}

fn to_range(bounds: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match bounds.start_bound() {
        Bound::Included(i) => *i,
        Bound::Excluded(i) => i + 1,
        Bound::Unbounded => 0,
    };
    let end = match bounds.end_bound() {
        Bound::Included(i) => i + 1,
        Bound::Excluded(i) => *i,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogAdapter {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read_all(to_range(&range), &mut 0).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start..end).await
    }

    /// openraft reads committed entries with this, ahead of the state machine.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = to_range(&range);
        let applied = self.store.applied().log_id.map_or(0, |id| id.index + 1);
        self.loaded.retain(|(end, _)| *end > applied);
        let free_bytes = LOADED_BYTES_MAX - self.loaded.iter().map(|(_, bytes)| bytes).sum::<usize>();
        let mut room_bytes = free_bytes;
        let read = self.read_all(range.clone(), &mut room_bytes).await;
        self.loaded.push((range.end, free_bytes - room_bytes));
        let (entries, error) =
            read.map_or_else(|error| (Vec::new(), Some(Err(error))), |entries| (entries, None));
        stream::iter(entries.into_iter().map(Ok).chain(error))
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        Ok(self.log.vote().map(raft_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogAdapter {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let bounds = self.log.bounds();
        Ok(LogState {
            last_purged_log_id: bounds.purged.map(raft_log_id),
            last_log_id: bounds.last.map(raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, new: &RaftVote) -> Result<(), io::Error> {
        let new = vote(new);
        // openraft does nothing else while it waits here, so a new leader would send no heartbeats. Nothing was appended since the
        // vote for it became durable, thus nothing else is taken for durable, either.
        if new.committed && self.log.vote() == Some(Vote { committed: false, ..new }) {
            return self.log.save_vote(new, self.progress.track(0, drop));
        }
        let (tx, rx) = oneshot::channel();
        let done = move |result| drop(tx.send(result));
        self.log.save_vote(new, self.progress.track(0, done))?;
        let saved = self.progress.save_vote(rx).await;
        saved.map_err(|_| io::Error::other("the log dropped the callback of a vote"))?
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        self.log.save_committed(committed.as_ref().map(log_id))
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(self.log.committed().map(raft_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // Of writes with an early acknowledgement. Usually there are none, and then no allocation.
        let mut hooks = Vec::new();
        let now = Instant::now();
        let with_id = |e: Entry| {
            let id = log_id(&e.log_id);
            let mut payload = LogPayload::from(e.payload);
            if let LogPayload::Command(command) = &mut payload {
                assert!(
                    !command.is_placeholder(),
                    "a placeholder would take the place of a command in the log"
                );
                hooks.extend(command.take_durable_hook().map(|hook| (id, hook)));
                if let Some(submitted) = command.take_submitted() {
                    self.stages.record(Stage::Propose, now.saturating_duration_since(submitted));
                }
            }
            (id, payload)
        };
        let entries: Vec<(LogId, LogPayload)> = entries.into_iter().map(with_id).collect();
        if let (Some((first, _)), Some((last, _))) = (entries.first(), entries.last()) {
            self.stages.appended(first.index, last.index, now);
        }
        let stages = self.stages.clone();
        let last_index = entries.last().map(|(last, _)| last.index);
        let done = move |result: io::Result<()>| {
            if result.is_ok() {
                stages.synced(last_index, now);
                failpoint::reach("append-synced");
                hooks.into_iter().for_each(|(id, hook)| hook.call(id));
            }
            callback.io_completed(result);
        };
        let bytes = entries.iter().map(|(_, payload)| payload.weight()).sum();
        self.log.append(entries, self.progress.track(bytes, done))?;
        failpoint::reach("append-unsynced");
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last.as_ref().map(log_id))
    }

    async fn purge(&mut self, upto: RaftLogId) -> Result<(), io::Error> {
        self.log.purge(log_id(&upto))?;
        failpoint::reach("log-purged");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::thread::{self, ThreadId};

    use openraft::entry::RaftPayload;
    use parking_lot::Mutex;
    use tokio::sync::oneshot::error::TryRecvError;
    use vaultdb_kv::{Command, Key};
    use vaultdb_storage::log::{LogBounds, OnDurable};
    use vaultdb_storage::StoreOptions;

    use super::*;
    use crate::log_entry::DurableHook;

    /// A log whose disk completes an append only when the test says so.
    #[derive(Default)]
    struct SlowLog {
        appended: Mutex<Vec<(LogId, LogPayload)>>,
        waiting: Mutex<Vec<OnDurable>>,
        last_reader: Mutex<Option<ThreadId>>,
    }

    impl LogStore<LogPayload> for SlowLog {
        fn bounds(&self) -> LogBounds {
            LogBounds::default()
        }
        fn vote(&self) -> Option<Vote> {
            None
        }
        fn committed(&self) -> Option<LogId> {
            None
        }
        fn save_vote(&self, _: Vote, _: OnDurable) -> io::Result<()> {
            unreachable!("no vote in this test")
        }
        fn save_committed(&self, _: Option<LogId>) -> io::Result<()> {
            Ok(())
        }
        fn append(&self, entries: Vec<(LogId, LogPayload)>, done: OnDurable) -> io::Result<()> {
            self.appended.lock().extend(entries);
            self.waiting.lock().push(done);
            Ok(())
        }
        fn truncate_after(&self, _: Option<LogId>) -> io::Result<()> {
            Ok(())
        }
        fn purge(&self, _: LogId) -> io::Result<()> {
            Ok(())
        }
        fn read(&self, _: Range<u64>, _: usize) -> io::Result<Vec<(LogId, LogPayload)>> {
            *self.last_reader.lock() = Some(thread::current().id());
            Ok(self.appended.lock().clone())
        }
        fn is_cached(&self, range: &Range<u64>) -> bool {
            range.start >= 5
        }
    }

    #[tokio::test]
    async fn only_cached_entries_are_read_on_the_thread_of_the_heartbeats() {
        let log = Arc::new(SlowLog::default());
        let store = Arc::new(StateMachine::in_memory(StoreOptions::default()));
        let mut adapter = LogAdapter::new(log.clone(), store, Arc::new(Stages::new(None)));
        for (start, is_cached) in [(4, false), (5, true)] {
            adapter.limited_get_log_entries(start, 9).await.unwrap();
            assert_eq!(log.last_reader.lock().take().unwrap() == thread::current().id(), is_cached);
        }
    }

    /// The hook is called only once the append is durable, never after a failure, and the log does not keep it.
    #[tokio::test]
    async fn early_acks_are_durable() {
        for fsync in [Ok(()), Err(io::Error::other("the disk is gone"))] {
            let succeeds = fsync.is_ok();
            let log = Arc::new(SlowLog::default());
            let store = Arc::new(StateMachine::in_memory(StoreOptions::default()));
            let mut adapter = LogAdapter::new(log.clone(), store, Arc::new(Stages::new(None)));
            let command = Arc::new(Command::Delete { key: Key::new("k").unwrap() });
            let (hook, mut acked) = DurableHook::new();
            let command = SharedCommand::new(command).with_durable_hook(hook);
            let id = LogId { term: 3, index: 7 };
            let entry = Entry::new(raft_log_id(id), EntryPayload::normal(command));
            adapter.append([entry], IOFlushed::noop()).await.unwrap();
            assert_eq!(acked.try_recv(), Err(TryRecvError::Empty), "not durable yet");
            let (_, LogPayload::Command(mut kept)) = log.appended.lock().pop().unwrap() else {
                panic!("not a command")
            };
            assert!(kept.take_durable_hook().is_none());
            let done = log.waiting.lock().pop().unwrap();
            done(fsync);
            let expected = if succeeds { Ok(id) } else { Err(TryRecvError::Closed) };
            assert_eq!(acked.try_recv(), expected);
        }
    }
}
