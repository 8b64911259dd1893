//! Lives through drawn events with real uploaders, and notes what was true. Uploaders run only while a step waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use object_store::{ObjectStore, ObjectStoreExt};
use vaultdb_actors::Options;
use vaultdb_archive::read::list_clusters;
use vaultdb_archive::{Kind, Object, UploadOptions};
use vaultdb_kit::clusters::eventually;
use vaultdb_kv::backup::descendant_id;
use vaultdb_kv::{unix_ms, Command, Revision};

use crate::faulty_store::FaultyStore;
use crate::node::{key, options, Keys, Node, Uploader, CLUSTER};

#[derive(Debug, Clone, Copy)]
pub enum Step {
    Write(u8),
    /// Writes with a clock that is off by this many hours, and is corrected afterwards.
    Jump(i8, u8),
    /// The archive catches up.
    Upload,
    /// A second leader adds a full backup meanwhile.
    FullBackup,
    ChangeLeader,
    Compact,
    /// The disks are set back by this many writes.
    RollBack(u8),
    /// A new cluster begins with an earlier state.
    Restore(u8),
    /// The object with this number, modulo their count.
    Lose(u8),
}

/// What one cluster did between two rollbacks or restores.
#[derive(Default)]
pub struct History {
    pub states: BTreeMap<Revision, Keys>,
    /// The revisions that the archive must have.
    pub archived: BTreeSet<Revision>,
    /// Those of them that it must have in segments, and so with their times.
    pub in_segments: BTreeSet<Revision>,
    /// The true time of each write that the archive has caught up with.
    pub times: BTreeMap<u64, Revision>,
}

pub struct Past {
    pub store: FaultyStore,
    /// The last one is the running cluster's.
    pub histories: Vec<History>,
    node: Node,
    uploader: Option<Uploader>,
    cluster_id: String,
    /// With the readings of the clock.
    log: Vec<(Command, u64)>,
    /// A rollback keeps this much of the log.
    fixed: usize,
    unarchived: BTreeMap<u64, Revision>,
    /// Whether the segments can go on from the last upload.
    is_continuous: bool,
    writes: u64,
}

impl Past {
    pub fn begin() -> Self {
        Self {
            store: FaultyStore::default(),
            histories: vec![History::default()],
            node: Node::start(),
            uploader: None,
            cluster_id: CLUSTER.into(),
            log: Vec::new(),
            fixed: 0,
            unarchived: BTreeMap::new(),
            is_continuous: false,
            writes: 0,
        }
    }

    pub async fn take(&mut self, step: Step) {
        match step {
            Step::Write(count) => (0..count).for_each(|_| self.write(0)),
            Step::Jump(hours, count) => (0..count).for_each(|_| self.write(hours)),
            Step::Upload => self.upload().await,
            Step::FullBackup => {
                self.upload().await;
                let eager = UploadOptions { full_interval: Duration::from_millis(1), ..options() };
                let _second = self.node.upload(self.store.archive(), eager);
                self.wait_full().await;
            }
            Step::ChangeLeader => self.uploader = None,
            Step::Compact => {
                self.node.fake.compact();
                self.is_continuous &= self.unarchived.is_empty();
            }
            Step::RollBack(writes) => self.restart(writes).await,
            Step::Restore(writes) => {
                let number = self.histories.len();
                self.cluster_id = descendant_id(CLUSTER, &format!("{number:08}-0000-4000-8000-000000000000"));
                self.restart(writes).await;
                let by = 1_000 * number as u64 - self.node.fake.store.revision();
                self.commit(Command::AdvanceRevision { by }, unix_ms());
                self.fixed = self.log.len();
            }
            Step::Lose(number) => {
                self.uploader = None;
                self.spoil(number, false).await;
            }
        }
    }

    /// Deletes an object, or cuts its content off.
    pub async fn spoil(&self, number: u8, keeps_name: bool) {
        let all: Vec<_> = self.store.objects.list(None).try_collect().await.unwrap();
        let Some(object) = all.get(usize::from(number) % all.len().max(1)) else { return };
        match keeps_name {
            true => drop(self.store.objects.put(&object.location, "VaultDB".into()).await.unwrap()),
            false => self.store.objects.delete(&object.location).await.unwrap(),
        }
    }

    /// The archive catches up for the last time.
    pub async fn end(&mut self) {
        self.upload().await;
        self.stop().await;
    }

    fn commit(&mut self, command: Command, clock_ms: u64) -> Revision {
        self.log.push((command.clone(), clock_ms));
        self.node.fake.set(|behavior| behavior.clock_ms = Some(clock_ms));
        let revision = self.node.commit(command);
        self.node.fake.set(|behavior| behavior.clock_ms = None);
        revision
    }

    /// Each write has a millisecond and a value of its own.
    fn write(&mut self, offset_hours: i8) {
        let before_ms = unix_ms();
        let now_ms = std::iter::repeat_with(unix_ms).find(|now_ms| *now_ms > before_ms).unwrap();
        self.writes += 1;
        let pairs = vec![(key(self.writes * self.writes % 23), self.writes.to_string().into())];
        let clock_ms = now_ms.saturating_add_signed(i64::from(offset_hours) * 3_600_000);
        let revision = self.commit(Command::Set { pairs }, clock_ms);
        self.unarchived.insert(now_ms, revision);
    }

    async fn upload(&mut self) {
        self.node.fake.commit(Command::NoteTime { unix_ms: unix_ms() });
        let uploader = self.uploader.get_or_insert_with(|| self.node.upload(self.store.archive(), options()));
        uploader.wait_current().await;
        if self.mark() > unix_ms() {
            self.wait_full().await;
        }
        let history = self.histories.last_mut().unwrap();
        history.in_segments.extend(self.unarchived.values().filter(|_| self.is_continuous));
        history.archived.extend(history.in_segments.iter().chain([&self.node.fake.store.revision()]));
        history.times.append(&mut self.unarchived);
        self.is_continuous = true;
    }

    fn mark(&self) -> u64 {
        self.node.fake.store.history().unwrap().mark(self.node.fake.store.revision()).unwrap().unwrap()
    }

    async fn wait_full(&self) {
        let (archive, wanted) =
            (self.store.intact(), (self.node.fake.store.revision(), Kind::Full { mark: Some(self.mark()) }));
        let is_wanted = |object: &Object| (object.revision, object.kind) == wanted;
        let find = || {
            let lines = list_clusters(&archive, Some(&self.cluster_id)).now_or_never()?.unwrap();
            lines.iter().any(|line| line.catalog.objects().any(is_wanted)).then_some(())
        };
        eventually("a full backup of the current revision", find).await;
    }

    async fn stop(&mut self) {
        self.uploader = None;
        self.histories.last_mut().unwrap().states = std::mem::take(&mut self.node.states);
        self.node.system.shutdown().await;
    }

    async fn restart(&mut self, lost_writes: u8) {
        self.stop().await;
        self.node = Node::start_as(&self.cluster_id, Options::default());
        // The store would take the readings of the log for skew, and give its revisions the time of this start.
        self.node.fake.commit(Command::NoteTime { unix_ms: 1 });
        let mut log = std::mem::take(&mut self.log);
        log.truncate(log.len().saturating_sub(lost_writes.into()).max(self.fixed));
        for (command, clock_ms) in log {
            self.commit(command, clock_ms);
        }
        (self.unarchived, self.is_continuous) = (BTreeMap::new(), false);
        self.histories.push(History::default());
    }
}
