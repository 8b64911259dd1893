//! openraft's state machine over [`vaultdb_storage::StateMachine`].
//!
//! Whatever may wait for RocksDB runs on the blocking pool. During a write stall, heartbeats go on, and `write::backlog` holds new entries back.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;
use tokio::task::yield_now;
use vaultdb_kv::failpoint;
use vaultdb_storage::log::LogStore;
use vaultdb_storage::{AppliedState, LogId, Op, Snapshot, StateMachine, StorageError};

use super::log_storage::LogAdapter;
use super::type_config::{
    decode_membership, encode_membership, log_id, raft_log_id, Entry, EntryPayload, RaftLogId, RaftSnapshot,
    RaftSnapshotMeta, StoredMembership, TypeConfig,
};
use crate::log_entry::LogPayload;
use crate::snapshot::transfers::Transfers;
use crate::tasks::spawn_blocking;
use crate::write_latency::Stages;

pub type Raft = openraft::Raft<TypeConfig, StateMachineAdapter>;

const RUN_ENTRIES_MAX: usize = 1024;
const RUN_BYTES_MAX: usize = 4 * 1024 * 1024;
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Removing the state waits for the entry that is being applied, and for a snapshot that is being built.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct StateMachineAdapter {
    store: Arc<StateMachine>,
    /// Index of the last applied entry, published once its effect is readable.
    pub applied: Arc<watch::Sender<u64>>,
    stages: Arc<Stages>,
    log: Arc<dyn LogStore<LogPayload>>,
    reader: LogAdapter,
    transfers: Arc<Transfers>,
}

impl StateMachineAdapter {
    pub fn new(
        log: Arc<dyn LogStore<LogPayload>>,
        store: Arc<StateMachine>,
        stages: Arc<Stages>,
        transfers: Arc<Transfers>,
    ) -> Self {
        let applied = watch::Sender::new(store.applied().log_id.map_or(0, |id| id.index));
        let reader = LogAdapter::new(log.clone(), store.clone(), stages.clone());
        Self { store, applied: Arc::new(applied), stages, log, reader, transfers }
    }

    /// An error stops openraft. So work is repeated if it meets a state that is just being removed. Afterwards the store passes
    /// over entries.
    async fn blocking<T, F>(&self, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Fn(&StateMachine) -> Result<T, StorageError> + Send + Sync + 'static,
    {
        let work = Arc::new(work);
        let began = Instant::now();
        loop {
            let store = self.store.clone();
            let work = work.clone();
            match spawn_blocking(move || work(&store)).await.map_err(io::Error::other)? {
                Err(StorageError::AwaitingSnapshot) if began.elapsed() < SNAPSHOT_WAIT_MAX => {
                    tokio::time::sleep(SNAPSHOT_CHECK_INTERVAL).await
                }
                done => return done.map_err(io::Error::other),
            }
        }
    }

    /// `committed`: when openraft passed the entries on.
    async fn apply_run(&self, run: &mut Run, committed: Instant) -> io::Result<()> {
        let (Some((first, _)), Some((last, _))) = (run.entries.first(), run.entries.last()) else {
            return Ok(());
        };
        let first = first.index;
        let last = last.index;
        let entries = std::mem::take(&mut run.entries);
        failpoint::reach("committed-unapplied");
        failpoint::panic("apply-panics");
        let answers = match self.store.try_apply(&entries) {
            Ok(Some(answers)) => answers,
            Ok(None) | Err(StorageError::AwaitingSnapshot) => {
                self.blocking(move |store| store.apply(&entries)).await?
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        assert_eq!(answers.len(), run.responders.len(), "a client would get the result of another entry");
        self.applied.send_replace(last);
        // Before the answers, whose latency counts from here.
        self.stages.applied(first, last, committed);
        failpoint::reach("applied-unanswered");
        for (responder, answer) in run.responders.drain(..).zip(answers) {
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        run.bytes = 0;
        Ok(())
    }
}

/// Consecutive entries that are applied together, and their responders.
#[derive(Default)]
struct Run {
    entries: Vec<(LogId, Op)>,
    responders: Vec<Option<openraft::storage::ApplyResponder<TypeConfig>>>,
    bytes: usize,
}

fn op(entry: Entry) -> (Op, usize) {
    match entry.payload {
        EntryPayload::Blank => (Op::Blank, 0),
        EntryPayload::Normal(command) => {
            let bytes = command.inner.payload_bytes();
            (Op::Command(command.inner), bytes)
        }
        EntryPayload::Membership(m) => (Op::Membership(encode_membership(&m).into()), 0),
    }
}

fn applied_parts(state: &AppliedState) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
    let membership = match &state.membership {
        None => StoredMembership::default(),
        Some((id, bytes)) => StoredMembership::new(Some(raft_log_id(*id)), decode_membership(bytes)?),
    };
    Ok((state.log_id.map(raft_log_id), membership))
}

pub fn raft_snapshot(snapshot: Snapshot) -> io::Result<RaftSnapshot> {
    let (last_log_id, last_membership) = applied_parts(&snapshot.meta().applied)?;
    Ok(RaftSnapshot { meta: RaftSnapshotMeta { last_log_id, last_membership }, snapshot })
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachineAdapter {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let began = Instant::now();
        let build = if self.transfers.need_files() {
            StateMachine::build_snapshot
        } else {
            StateMachine::renew_snapshot
        };
        let build = move |store: &StateMachine| match build(store) {
            // The leader's snapshot may take any time to arrive. openraft ignores one that is not newer than its last.
            Err(StorageError::AwaitingSnapshot) => Ok(Snapshot::empty()),
            built => built,
        };
        let snapshot = self.blocking(build).await?;
        let id = &snapshot.meta().id;
        let bytes = snapshot.bytes();
        let took_ms = began.elapsed().as_millis();
        if snapshot.has_files() {
            log::info!("built snapshot {id} of {bytes} bytes in {took_ms} ms");
        }
        raft_snapshot(snapshot)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        applied_parts(&self.store.applied())
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let committed = Instant::now();
        let mut run = Run::default();
        let mut loaded = Vec::new().into_iter();
        while let Some(next) = entries.next().await {
            let (mut entry, responder) = next?;
            let mut from_log = loaded.next();
            if matches!(&entry.payload, EntryPayload::Normal(command) if command.is_placeholder()) {
                let id = entry.log_id;
                let later = entries.size_hint().0 as u64;
                if from_log.is_none() {
                    loaded = self.reader.read(id.index()..id.index() + 1 + later).await?.into_iter();
                    from_log = loaded.next();
                }
                let missing = || io::Error::other(format!("the log lacks the committed entry {id}"));
                entry = from_log.filter(|found| found.log_id == id).ok_or_else(missing)?;
            }
            let id = log_id(&entry.log_id);
            let (op, bytes) = op(entry);
            run.entries.push((id, op));
            run.responders.push(responder);
            run.bytes += bytes;
            if run.entries.len() >= RUN_ENTRIES_MAX || run.bytes >= RUN_BYTES_MAX {
                self.apply_run(&mut run, committed).await?;
                yield_now().await;
            }
        }
        self.apply_run(&mut run, committed).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &RaftSnapshotMeta, snapshot: Snapshot) -> Result<(), io::Error> {
        let index = snapshot.meta().applied.log_id.map_or(0, |id| id.index);
        self.blocking(move |store| store.install_snapshot(&snapshot)).await?;
        failpoint::reach("snapshot-installed");
        self.applied.send_replace(index);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        // An interrupted transfer continues as long as the log reaches back to its snapshot.
        let purged = self.log.bounds().purged.map_or(0, |purged| purged.index);
        // Unless its receiver may refuse it: the cluster version has risen.
        let version = self.store.applied().version;
        let interrupted =
            self.transfers.interrupted(purged).filter(|snapshot| snapshot.meta().applied.version == version);
        interrupted.or_else(|| self.store.current_snapshot()).map(raft_snapshot).transpose()
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_storage::{MemLog, StoreOptions};

    use super::*;
    use crate::log_entry::SharedCommand;

    #[tokio::test]
    async fn a_backlog_stays_in_the_log_and_is_applied_from_there() {
        use futures::TryStreamExt;
        use openraft::RaftLogReader;
        use vaultdb_kv::{Command, Key};

        let store = Arc::new(StateMachine::in_memory(StoreOptions::default()));
        let (log, stages) = (Arc::new(MemLog::<LogPayload>::new()), Arc::new(Stages::new(None)));
        let key = |index: u64| Key::new(format!("key{index}")).expect("it is short");
        for index in 0..40 {
            let set = Command::Set { pairs: vec![(key(index), vec![index as u8; 1 << 20].into())] };
            let payload = if index == 30 {
                LogPayload::Blank
            } else {
                LogPayload::Command(SharedCommand::new(set.into()))
            };
            log.append(vec![(LogId { term: 1, index }, payload)], Box::new(drop))
                .expect("they are consecutive");
        }
        let mut adapter = StateMachineAdapter::new(log, store.clone(), stages, Arc::default());
        let mut reader = adapter.reader.clone();
        let is_loaded =
            |entry: &&Entry| matches!(&entry.payload, EntryPayload::Normal(set) if !set.is_placeholder());
        let mut waiting: Vec<Entry> = Vec::new();
        for range in [0..10, 10..11, 11..38] {
            waiting.extend(reader.entries_stream(range).await.try_collect::<Vec<_>>().await.expect("intact"));
        }
        waiting.extend(reader.try_get_log_entries(38..39).await.expect("intact"));
        assert_eq!((waiting.len(), waiting.iter().filter(is_loaded).count()), (39, 15));

        adapter
            .apply(futures::stream::iter(waiting.into_iter().map(|entry| Ok((entry, None)))))
            .await
            .expect("intact");
        for index in (0..39).filter(|index| *index != 30) {
            assert_eq!(store.get(&key(index)).expect("in memory").expect("it is set").value[0], index as u8);
        }
        let next: Vec<Entry> = reader.entries_stream(39..40).await.try_collect().await.expect("intact");
        assert_eq!(next.iter().filter(is_loaded).count(), 1, "applied commands leave room");
    }

    #[tokio::test]
    async fn a_node_without_its_state_does_not_wait_to_build_a_snapshot() {
        let store = Arc::new(StateMachine::in_memory(StoreOptions::default()));
        store.apply(&[(LogId { term: 1, index: 1 }, Op::Blank)]).expect("in order");
        store.vacate(9);
        let (log, stages) = (Arc::new(MemLog::<LogPayload>::new()), Arc::new(Stages::new(None)));
        let mut adapter = StateMachineAdapter::new(log, store, stages, Arc::default());
        let built = tokio::time::timeout(SNAPSHOT_WAIT_MAX / 10, adapter.build_snapshot()).await;
        assert_eq!(built.expect("no wait").expect("no error").meta.last_log_id, None);
    }
}
