//! Creates a new cluster from one survivor of a cluster that has lost its quorum for good.
//!
//! Invariant: from the first change to the last, the identity says that a recovery is in progress, and no node starts on the
//! directory. Each step may be repeated, so a command that was killed is simply run again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaultdb_kv::{failpoint, unix_ms, Command, MemberAddr, NodeId};
use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{
    create_dir, remove, rename, DiskLog, LogId, LogOptions, StateFiles, StateMachine, StorageError,
    StoreOptions, Vote, END_MARK,
};

use super::error::OfflineError;
use super::inspection::{inspect, noted_damage, Source};
use super::revision_jump::{revision_jump, OldState};
use crate::identity::{Identity, IdentityError};
use crate::log_entry::{self, LogPayload, MembershipRecord, SharedCommand};
use crate::log_place::{moved_log, wal_dir, HOME};
use crate::migration;
use crate::raft::log_storage::READ_BYTES_MAX;
use crate::repair::journal::Journal;
use crate::repair::known_members::Members;
use crate::repair::quarantine::{self, Phase, QUARANTINED};
use crate::split_brain::other_clusters::OtherClusters;
use crate::stores::{fit_log, has_files, open_on_disk};

/// A new log is built here if the old one is damaged, or is on another disk: a copy of the directory may still need that one.
const SALVAGED_LOG: &str = "wal-salvaged";
/// The old one is kept here.
const FORMER_LOG: &str = "wal-former";
/// A state that is to replace the damaged one is opened here, until the operator has agreed.
const TRIAL: &str = "recovering";
const NOTHING_LEFT: &str = "it has nothing to recover: choose another node, or restore a backup";

/// The open data directory of a survivor.
#[derive(Debug)]
pub struct Survivor {
    data_dir: PathBuf,
    identity: Identity,
    /// `None` if it is to be replaced.
    log: Option<DiskLog<LogPayload>>,
    log_options: LogOptions,
    store: StateMachine,
    /// Declared after `store`, which is closed first.
    trial: Option<Trial>,
    facts: SurvivorFacts,
    /// See [`Unapplied::skipped_revisions`].
    skipped_revisions: u64,
}

/// What the survivor knows of its former cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivorFacts {
    pub cluster_id: String,
    pub node_id: NodeId,
    pub name: String,
    /// Names of the members in the order of their ids, and whether each was a voter.
    pub members: Vec<(String, bool)>,
    /// The survivor's own address, if the cluster knew it.
    pub addr: Option<MemberAddr>,
    /// The last entry that the survivor knows to be committed.
    pub committed: Option<LogId>,
    pub last_log: Option<LogId>,
    /// The new cluster's id, if an earlier command was interrupted after it chose one.
    pub begun: Option<String>,
    /// Opening the directory has converted it from the format of release 0.1.0.
    pub is_converted: bool,
    /// Why no node starts on these data, although what is there verifies.
    pub damage: Option<String>,
}

fn refused(data_dir: &Path, reason: &str) -> OfflineError {
    OfflineError::Refused(format!("{}: {reason}", data_dir.display()))
}

impl Survivor {
    /// Opens the data directory of a member. Loses nothing that is there, even if it is damaged.
    ///
    /// # Errors
    /// [`OfflineError`]; also when the node belongs to no cluster, has none of its data, or was replaced by another node with
    /// its name.
    pub fn open(
        data_dir: &Path,
        name: &str,
        store: StoreOptions,
        log_options: LogOptions,
    ) -> Result<Self, OfflineError> {
        let refused = |reason: &str| refused(data_dir, reason);
        let failed = |source| OfflineError::Io { path: wal_dir(data_dir), source };
        if let Some(folder) = moved_log(data_dir).filter(|folder| !folder.exists()) {
            return Err(refused(&format!(
                "its log is in {}, which is missing: mount that disk. If it is lost for good, delete the link {}",
                folder.display(),
                wal_dir(data_dir).display()
            )));
        }
        let is_converted = migration::begin(data_dir)?;
        // Before the identity, which is a new one after the data were set aside.
        check_quarantine(data_dir)?;
        let known = match Identity::load(data_dir, name) {
            Err(IdentityError::Storage(error)) if error.is_damage() => None,
            loaded => loaded?,
        };
        match &known {
            None if !["rocksdb", "snapshots", HOME].iter().any(|part| has_files(&data_dir.join(part))) => {
                return Err(refused(
                    "it has no data of a cluster: give the data directory of a surviving node",
                ))
            }
            Some(known) if known.node_id.is_none() => {
                return Err(refused("its node has never joined a cluster"))
            }
            // An earlier command was killed while it replaced the log.
            Some(known) if known.recovering_from.is_some() && !data_dir.join(HOME).exists() => {
                put_salvaged_log_in_place(data_dir)?;
            }
            _ => {}
        }
        let Stores { trial, log, store, damage } = open_stores(data_dir, store, log_options.clone())?;
        let mut unapplied = Unapplied::after(&store, name).map_err(failed)?;
        let applied = store.applied().log_id;
        let last_log = match &log {
            Some(log) => unapplied.read(log, applied).map_err(failed)?,
            None => DiskLog::salvage(&wal_dir(data_dir), applied, |_, payload| {
                unapplied.add(payload);
                Ok(())
            })?,
        };
        let Unapplied { membership, instance, skipped_revisions, .. } = unapplied;
        let membership = membership.ok_or_else(|| refused(NOTHING_LEFT))?;
        let identity_damage = known.is_none().then(|| "identity.json is damaged or missing".to_owned());
        let identity = known.map_or_else(|| identity_from_data(data_dir, name, &membership, instance), Ok)?;
        let (node_id, own_cluster) =
            identity.node_id.zip(identity.cluster_id.clone()).expect("it has joined");
        // An earlier id is no obstacle: after a crash, only the log may have the registration of this one.
        if let Some((latest, ..)) = store.registered(name).filter(|(latest, ..)| *latest > node_id) {
            return Err(refused(&format!(
                "its node {node_id} was replaced by node {latest} of the same name: recover from that one"
            )));
        }
        let damage = noted_damage(data_dir)?.map(|noted| noted.reason).or(identity_damage).or(damage);
        // A scrub also notices a table that is missing as a whole.
        if damage.is_some() {
            store.scrub(&mut |_| true)?;
        }
        let is_voter = |id: &NodeId| membership.voters.iter().any(|voters| voters.contains(id));
        let addr = membership.nodes.get(&node_id).map(|node| node.addr.clone());
        let facts = SurvivorFacts {
            addr: addr.or_else(|| store.registered(name).map(|(_, _, addr)| addr)),
            begun: identity.recovering_from.is_some().then(|| own_cluster.clone()),
            cluster_id: identity.recovering_from.clone().unwrap_or(own_cluster),
            node_id,
            name: name.to_owned(),
            members: membership.nodes.iter().map(|(id, node)| (node.name.clone(), is_voter(id))).collect(),
            committed: log.as_ref().and_then(DiskLog::committed).max(applied),
            last_log,
            is_converted,
            damage,
        };
        Ok(Self {
            data_dir: data_dir.into(),
            identity,
            log,
            log_options,
            store,
            trial,
            facts,
            skipped_revisions,
        })
    }

    pub fn facts(&self) -> &SurvivorFacts {
        &self.facts
    }

    /// Makes the node the only member of a new cluster, with everything that is in its store and its log. That includes entries
    /// that may not have been committed, because some of them may have been acknowledged. `addr`: the address under which
    /// others reach the node. Without `bump_revision`, revisions continue from the clock. Returns the id of the new cluster.
    ///
    /// # Errors
    /// [`OfflineError`]. The command may be repeated.
    pub fn force_new_cluster(
        mut self,
        addr: &MemberAddr,
        bump_revision: Option<u64>,
    ) -> Result<String, OfflineError> {
        // Unapplied writes come on top. Applying them takes longer than the clock needs to pass their revisions.
        let old = OldState {
            revision: self.store.revision().saturating_add(self.skipped_revisions),
            time_ms: self.store.history_without_waiting().map_or(0, |history| history.latest_ms()),
        };
        let jump = revision_jump(old, bump_revision, unix_ms())?;
        if self.facts.begun.is_none() {
            self.identity.renew_cluster();
            self.identity.save(&self.data_dir)?;
        }
        failpoint::reach("recover-renamed");
        remove(&self.data_dir.join(END_MARK))?;
        Journal::settle(&self.data_dir, None)?;
        quarantine::unmark(&self.data_dir).map_err(|e| refused(&self.data_dir, &e.to_string()))?;
        if let Some(Trial { source, options, .. }) = &self.trial {
            source.install(&StateFiles::new(&self.data_dir, options))?;
            self.store = StateMachine::open(&self.data_dir, options.clone())?;
        }
        let log = self.log.take().map_or_else(|| self.salvage_log(), Ok)?;
        let path = wal_dir(&self.data_dir);
        self.append(&log, addr, jump).map_err(|source| OfflineError::Io { path, source })?;
        failpoint::reach("recover-appended");
        OtherClusters::replacing(&self.facts.cluster_id).save(&self.data_dir)?;
        self.identity.recovering_from = None;
        self.identity.bootstrap = false;
        self.identity.save(&self.data_dir)?;
        Ok(self.identity.cluster_id.unwrap_or_default())
    }

    /// Replaces the log by one with its readable entries after the state.
    fn salvage_log(&self) -> Result<DiskLog<LogPayload>, StorageError> {
        let path = self.data_dir.join(SALVAGED_LOG);
        let applied = self.store.applied().log_id;
        let failed = StorageError::cannot("write", &path);
        remove(&path)?;
        let log = DiskLog::open(&path, self.log_options.clone())?;
        fit_log(&log, applied).map_err(failed)?;
        // A failure stays, so the last append reports that of any earlier one.
        DiskLog::<LogPayload>::salvage(&wal_dir(&self.data_dir), applied, |id, payload| {
            log.append(vec![(id, payload)], Box::new(drop)).map_err(failed)
        })?;
        durably(|done| log.append(Vec::new(), done)).map_err(failed)?;
        drop(log);
        if self.data_dir.join(HOME).exists() {
            remove(&self.data_dir.join(FORMER_LOG))?;
            rename(&self.data_dir.join(HOME), &self.data_dir.join(FORMER_LOG))?;
        }
        failpoint::reach("recover-salvaged");
        put_salvaged_log_in_place(&self.data_dir)?;
        DiskLog::open(&wal_dir(&self.data_dir), self.log_options.clone())
    }

    /// Appends to the log what the leader of a new term would that is its only member.
    fn append(&self, log: &DiskLog<LogPayload>, addr: &MemberAddr, jump: u64) -> io::Result<()> {
        fit_log(log, self.store.applied().log_id)?;
        let last = log.bounds().last.unwrap_or_default();
        let voted = log.vote().map_or(0, |vote| vote.term);
        let term = voted.max(last.term) + 1;
        let vote = Vote { term, node_id: self.facts.node_id, committed: true };
        durably(|done| log.save_vote(vote, done))?;
        let alone = MembershipRecord::single(self.facts.node_id, &self.facts.name, addr);
        let advance = SharedCommand::new(Arc::new(Command::AdvanceRevision { by: jump }));
        let entries = vec![
            (LogId { term, index: last.index + 1 }, LogPayload::Membership(alone)),
            (LogId { term, index: last.index + 2 }, LogPayload::Command(advance)),
        ];
        durably(|done| log.append(entries, done))
    }
}

fn check_quarantine(data_dir: &Path) -> Result<(), OfflineError> {
    match quarantine::found(data_dir).map_err(|e| refused(data_dir, &e.to_string()))? {
        Some((Phase::Moving | Phase::Joining, reason)) => Err(refused(
            data_dir,
            &format!(
                "{reason}, and the data was moved to {QUARANTINED}/: see docs/operate/recovery.md, \"Corrupt data\""
            ),
        )),
        Some((Phase::Found | Phase::Rebuilding | Phase::Over, _)) | None => Ok(()),
    }
}

fn put_salvaged_log_in_place(data_dir: &Path) -> Result<(), StorageError> {
    let salvaged = data_dir.join(SALVAGED_LOG);
    if salvaged.exists() {
        rename(&salvaged, &data_dir.join(HOME))?;
    }
    Ok(())
}

/// The folder [`TRIAL`], which is removed on drop.
#[derive(Debug)]
struct Trial {
    dir: PathBuf,
    source: Source,
    options: StoreOptions,
}

impl Trial {
    fn open(
        data_dir: &Path,
        source: Source,
        options: StoreOptions,
    ) -> Result<(Self, StateMachine), StorageError> {
        let trial = Self { dir: data_dir.join(TRIAL), source, options };
        create_dir(&trial.dir)?;
        trial.source.install(&StateFiles::new(&trial.dir, &trial.options))?;
        let store = StateMachine::open(&trial.dir, trial.options.clone())?;
        Ok((trial, store))
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        // The next recovery replaces what is left.
        drop(remove(&self.dir));
    }
}

struct Stores {
    trial: Option<Trial>,
    /// `None` if it is to be replaced.
    log: Option<DiskLog<LogPayload>>,
    store: StateMachine,
    damage: Option<String>,
}

fn open_stores(data_dir: &Path, store: StoreOptions, log: LogOptions) -> Result<Stores, OfflineError> {
    // The formats of release 0.1.0 are only converted, not inspected.
    if !migration::is_under_way(data_dir)? {
        let found = inspect(data_dir, &store)?;
        let damage = found.state.clone().err().or(found.log.damage.clone());
        let lost = || StorageError::Corrupt {
            what: data_dir.display().to_string(),
            reason: format!("{NOTHING_LEFT} ({})", damage.as_deref().unwrap_or_default()),
        };
        match found.recovery(data_dir)?.ok_or_else(lost)?.source {
            Source::State(_) if damage.is_none() && moved_log(data_dir).is_none() => {}
            Source::State(_) => {
                let store = StateMachine::open(data_dir, store)?;
                return Ok(Stores { trial: None, log: None, store, damage });
            }
            source => {
                let (trial, store) = Trial::open(data_dir, source, store)?;
                return Ok(Stores { trial: Some(trial), log: None, store, damage });
            }
        }
    }
    let (log, store) = open_on_disk(data_dir, log, store)?;
    Ok(Stores { trial: None, log: Some(log), store, damage: None })
}

/// For a directory whose identity is lost. `instance` is the one that was registered last under the name.
fn identity_from_data(
    data_dir: &Path,
    name: &str,
    membership: &MembershipRecord,
    instance: Option<String>,
) -> Result<Identity, OfflineError> {
    let members = Members::load(data_dir)?;
    if let Some(members) = members.as_ref().filter(|members| members.name != name) {
        return Err(IdentityError::OtherName { found: members.name.clone(), asked: name.to_owned() }.into());
    }
    let Some((id, _)) = membership.nodes.iter().rfind(|(_, node)| node.name == name) else {
        return Err(refused(data_dir, &format!("its cluster has no member \"{name}\"")));
    };
    let new = Identity::new(name);
    // Without the old id, clients and archives cannot tell that the new cluster continues the old one.
    let cluster_id = members.map_or_else(|| Identity::id_after(""), |members| members.cluster_id);
    let instance = instance.unwrap_or_else(|| new.instance.clone());
    Ok(Identity { cluster_id: Some(cluster_id), node_id: Some(*id), instance, ..new })
}

/// What follows from the state, and from the entries that it has not applied.
struct Unapplied<'a> {
    name: &'a str,
    /// The last one that was registered under that name.
    instance: Option<String>,
    membership: Option<MembershipRecord>,
    /// By earlier recoveries.
    skipped_revisions: u64,
}

impl<'a> Unapplied<'a> {
    fn after(store: &StateMachine, name: &'a str) -> io::Result<Self> {
        let membership =
            store.applied().membership.map(|(_, bytes)| log_entry::decode(&bytes)).transpose()?;
        let instance = store.registered(name).and_then(|(_, instance, _)| instance);
        Ok(Self { name, instance, membership, skipped_revisions: 0 })
    }

    /// Returns the last entry of the state and the log.
    fn read(&mut self, log: &DiskLog<LogPayload>, applied: Option<LogId>) -> io::Result<Option<LogId>> {
        let mut next = applied.map_or(0, |id| id.index + 1);
        loop {
            let entries = log.read(next..u64::MAX, READ_BYTES_MAX)?;
            let Some((last, _)) = entries.last() else { return Ok(log.bounds().last.max(applied)) };
            next = last.index + 1;
            entries.into_iter().for_each(|(_, payload)| self.add(payload));
        }
    }

    fn add(&mut self, payload: LogPayload) {
        match payload {
            LogPayload::Membership(membership) => self.membership = Some(membership),
            LogPayload::Command(command) => match command.inner.bare() {
                Command::AdvanceRevision { by } => {
                    self.skipped_revisions = self.skipped_revisions.saturating_add(*by)
                }
                Command::RegisterNode { name, instance: Some(instance), .. } if name == self.name => {
                    self.instance = Some(instance.clone());
                }
                _ => {}
            },
            LogPayload::Blank => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::{BTreeMap, BTreeSet};

    use vaultdb_storage::Op;

    use super::*;
    use crate::log_entry::PeerNode;
    use crate::raft::type_config::{encode_membership, EntryPayload, Membership};

    /// Both the membership in the store and a later one in the log may contain nodes that are to stay learners (`--learner`).
    #[test]
    fn survivor_of_a_cluster_with_learners() {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = Identity::new("a");
        identity.bootstrap();
        identity.save(dir.path()).unwrap();
        let membership = |learners: &[&str]| {
            let node = |id: usize, name: &str, stays_learner| {
                (id as NodeId, PeerNode { name: name.into(), stays_learner, ..PeerNode::default() })
            };
            let voters = ["a", "b", "c"].into_iter().enumerate().map(|(i, name)| node(i + 1, name, false));
            let learners = learners.iter().enumerate().map(|(i, name)| node(i + 4, name, true));
            let nodes: BTreeMap<_, _> = voters.chain(learners).collect();
            Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).unwrap()
        };
        let (first, second) = (membership(&["d"]), membership(&["d", "e"]));
        let id = |index| LogId { term: 1, index };
        let store = StateMachine::open(dir.path(), StoreOptions::default()).unwrap();
        store.apply(&[(id(1), Op::Membership(encode_membership(&first).into()))]).unwrap();
        store.flush().unwrap();
        drop(store);
        let members = |appended: (LogId, Membership)| {
            let log = DiskLog::<LogPayload>::open(&wal_dir(dir.path()), LogOptions::default()).unwrap();
            let entry = (appended.0, EntryPayload::Membership(appended.1).into());
            durably(|done| log.append(vec![entry], done)).unwrap();
            drop(log);
            let survivor = Survivor::open(dir.path(), "a", StoreOptions::default(), LogOptions::default());
            survivor.unwrap().facts().members.clone()
        };
        let mut expected = ["a", "b", "c", "d"].map(|name| (name.to_owned(), name < "d")).to_vec();
        assert_eq!(members((id(1), first)), expected, "from the store, which has applied entry 1");
        expected.push(("e".into(), false));
        assert_eq!(members((id(2), second)), expected, "from the log");
    }
}
