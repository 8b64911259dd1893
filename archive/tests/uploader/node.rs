//! A node with its uploaders, and the comparison of an archive with the states that the node had.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;
use vaultdb_actors::replica::Replica;
use vaultdb_actors::{BackupProgress, BackupStatus, ClusterStatus, NodeInfo, Options, System, WorkerHandle};
use vaultdb_archive::read::{list_clusters, verify, RestoreError, Source, Target};
use vaultdb_archive::{upload, Archive, Catalog, Identities, Recipients, UploadOptions};
use vaultdb_kit::clusters::eventually;
use vaultdb_kit::fake_node::FakeNode;
use vaultdb_kv::backup::{Piece, RestoreStep};
use vaultdb_kv::{Command, Interest, Key, Lease, Revision, Versioned};

pub const CLUSTER: &str = "11111111-1111-4111-8111-111111111111";

pub type Keys = BTreeMap<Key, Versioned>;

/// Only one full backup, and nothing expires.
pub fn options() -> UploadOptions {
    let day = Duration::from_secs(24 * 60 * 60);
    let (recipients, changes_interval) = (Recipients::default(), Duration::from_millis(5));
    UploadOptions {
        recipients,
        may_end_encryption: false,
        changes_interval,
        full_interval: day,
        retention: day,
    }
}

pub fn key(name: impl ToString) -> Key {
    Key::new(name.to_string()).unwrap()
}

pub fn start_system(options: Options) -> System {
    let info = NodeInfo { name: "node0".into(), haddr: String::new(), raddr: String::new(), version: "0" };
    System::start(info, options)
}

/// Is killed when it is dropped.
pub struct Uploader {
    task: JoinHandle<()>,
    progress: Arc<BackupProgress>,
    worker: WorkerHandle,
}

impl Uploader {
    pub fn start(worker: &WorkerHandle, archive: Archive, options: UploadOptions) -> Self {
        let progress = Arc::new(BackupProgress::new(UploadOptions::age_max(options.changes_interval)));
        let task =
            actix_rt::spawn(upload(worker.clone(), move |_| Ok(archive.clone()), options, progress.clone()));
        Self { task, progress, worker: worker.clone() }
    }

    pub fn status(&self) -> BackupStatus {
        self.progress
            .status_with(self.worker.revision(), self.worker.saved_credentials().unzip().0.as_ref())
            .unwrap()
    }

    pub async fn wait_current(&self) {
        let is_current = |status: BackupStatus| {
            status.revision == Some(self.worker.revision())
                && status.age.is_zero()
                && status.problem.is_none()
        };
        eventually("the archive is current", || is_current(self.status()).then_some(())).await;
    }

    pub async fn wait_problem(&self, part: &str) -> String {
        eventually(part, || self.status().problem.filter(|problem| problem.contains(part))).await
    }
}

impl Drop for Uploader {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub struct Node {
    pub fake: Arc<FakeNode>,
    pub system: System,
    pub worker: WorkerHandle,
    /// At each revision.
    pub states: BTreeMap<Revision, Keys>,
    pub identities: Identities,
}

impl Node {
    pub fn start() -> Self {
        Self::start_as(CLUSTER, Options::default())
    }

    pub fn start_as(cluster_id: &str, options: Options) -> Self {
        let (fake, system) = (FakeNode::leading(), start_system(options));
        let status = ClusterStatus { cluster_id: cluster_id.into(), ..fake.status() };
        fake.set(|behavior| behavior.cluster = Some(status));
        system.attach_replica(fake.clone());
        let (worker, states) = (system.handle().worker(), [(fake.store.revision(), Keys::new())].into());
        Self { fake, system, worker, states, identities: Identities::default() }
    }

    pub fn upload(&self, archive: Archive, options: UploadOptions) -> Uploader {
        Uploader::start(&self.worker, archive, options)
    }

    pub fn commit(&mut self, command: impl Into<Command>) -> Revision {
        let revision = self.fake.commit(command.into()).applied.revision;
        let mut keys = self.states.values().next_back().unwrap().clone();
        for event in self.fake.store.history().unwrap().events(revision, |_| Interest::Event).unwrap().events
        {
            set(&mut keys, event.key, event.after);
        }
        self.states.insert(revision, keys);
        revision
    }

    pub fn put(&mut self, name: impl ToString, value: impl Into<Bytes>) -> Revision {
        self.commit(Command::Set { pairs: vec![(key(name), value.into())] })
    }

    /// Changes one of a few keys.
    pub fn write(&mut self) -> Revision {
        let number = self.fake.store.revision();
        self.put(number % 5, number.to_string())
    }

    pub async fn restore(&self, archive: &Archive, target: Target) -> Restored {
        restore(archive, &self.identities, Some(CLUSTER), target).await.unwrap()
    }

    /// Checks that every object is intact, and that every revision that the archive offers has the keys that this node had.
    pub async fn verify(&self, archive: &Archive) -> Catalog {
        let cluster = list_clusters(archive, Some(CLUSTER)).await.unwrap().remove(0);
        let verified = verify(archive, &self.identities, cluster, |_| {}).await.unwrap();
        assert_eq!(verified.damage, []);
        for span in verified.cluster.catalog.spans() {
            for revision in span.first.revision..=span.last.revision {
                let (_, keys, _) = self.restore(archive, Target::Revision(revision)).await;
                assert!(keys == self.states[&revision], "revision {revision} differs");
            }
        }
        verified.cluster.catalog
    }

    /// Like [`Node::verify`], and returns the first and last revision of each span.
    pub async fn spans(&self, archive: &Archive) -> Vec<[Revision; 2]> {
        let spans = self.verify(archive).await.spans();
        spans.iter().map(|span| [span.first.revision, span.last.revision]).collect()
    }
}

/// The revision, keys and leases that a restore gets.
pub type Restored = (Revision, Keys, Vec<Lease>);

/// Avoids objects that it cannot read, as the command does.
pub async fn restore(
    archive: &Archive,
    identities: &Identities,
    line: Option<&str>,
    target: Target,
) -> Result<Restored, RestoreError> {
    let mut source = Source::choose(archive.clone(), identities.clone(), line, target).await?;
    loop {
        match read(&mut source).await {
            Err(RestoreError::Unreadable { object, cause }) => source.avoid(&object, cause)?,
            done => return done,
        }
    }
}

async fn read(source: &mut Source) -> Result<Restored, RestoreError> {
    let (plan, (sender, mut steps)) = (source.plan().await?, tokio::sync::mpsc::channel(1));
    let (mut keys, mut leases) = (Keys::new(), Vec::new());
    let apply = async {
        while let Some(step) = steps.recv().await {
            match step {
                RestoreStep::Backup(Piece::Block(records)) => {
                    keys.extend(records.into_iter().map(|(key, stored, _)| (key, stored)))
                }
                RestoreStep::Backup(Piece::Leases(more)) | RestoreStep::Leases(more) => leases.extend(more),
                RestoreStep::Changes(changes) => {
                    changes
                        .into_iter()
                        .for_each(|(change, _)| set(&mut keys, change.key.clone(), change.after()));
                }
                _ => {}
            }
        }
    };
    let (moment, ()) = futures::join!(source.send(&plan, sender, |_| {}), apply);
    Ok((moment?.unwrap().revision, keys, leases))
}

fn set(keys: &mut Keys, key: Key, after: Option<Versioned>) {
    match after {
        Some(after) => keys.insert(key, after),
        None => keys.remove(&key),
    };
}
