//! Creates a new cluster from one survivor of a cluster that has lost its quorum for good.
//!
//! Invariant: from the first change to the last, the identity says that a recovery is in progress, and no node starts on the
//! directory. Each step may be repeated, so a command that was killed is simply run again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaultdb_kv::{failpoint, unix_ms, Command, MemberAddr, NodeId};
use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{
    remove, DiskLog, LogId, LogOptions, StateMachine, StorageError, StoreOptions, Vote, END_MARK,
};

use super::error::OfflineError;
use super::inspection::noted_damage;
use super::revision_jump::{revision_jump, OldState};
use crate::identity::Identity;
use crate::log_entry::{self, LogPayload, MembershipRecord, SharedCommand};
use crate::log_place::wal_dir;
use crate::migration;
use crate::other_clusters::OtherClusters;
use crate::raft::log_storage::READ_BYTES_MAX;
use crate::repair::journal::Journal;
use crate::repair::quarantine::{self, Phase, QUARANTINED};
use crate::stores::{fit_log, open_on_disk};

/// The open data directory of a survivor.
#[derive(Debug)]
pub struct Survivor {
    data_dir: PathBuf,
    identity: Identity,
    node_id: NodeId,
    log: DiskLog<LogPayload>,
    store: StateMachine,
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
    /// Opens the data directory of a member. Changes no more than the start of a node would.
    ///
    /// # Errors
    /// [`OfflineError`]; also when the node belongs to no cluster, has none of its data, or was replaced by another node with
    /// its name.
    pub fn open(
        data_dir: &Path,
        name: &str,
        store: StoreOptions,
        log: LogOptions,
    ) -> Result<Self, OfflineError> {
        let refused = |reason: &str| refused(data_dir, reason);
        let is_converted = migration::begin(data_dir)?;
        // Before the identity, which is a new one after the data were set aside.
        check_quarantine(data_dir)?;
        let identity = Identity::load(data_dir, name)?
            .ok_or_else(|| refused("there is no identity.json: it belongs to no cluster"))?;
        let (Some(node_id), Some(own_cluster)) = (identity.node_id, identity.cluster_id.clone()) else {
            return Err(refused("its node has never joined a cluster"));
        };
        let (log, store) = open_stores(data_dir, store, log)?;
        // An earlier id is no obstacle: after a crash, only the log may have the registration of this one.
        if let Some((latest, ..)) = store.registered(name).filter(|(latest, ..)| *latest > node_id) {
            return Err(refused(&format!(
                "its node {node_id} was replaced by node {latest} of the same name: recover from that one"
            )));
        }
        let Unapplied { membership, skipped_revisions } = read_unapplied(&log, &store)
            .map_err(|source| OfflineError::Io { path: wal_dir(data_dir), source })?;
        let membership = membership.ok_or_else(|| refused("it has no data of its cluster yet"))?;
        let is_voter = |id: &NodeId| membership.voters.iter().any(|voters| voters.contains(id));
        let (cluster_id, begun) = match identity.recovering_from.clone() {
            Some(old) => (old, Some(own_cluster)),
            None => (own_cluster, None),
        };
        let known = membership.nodes.get(&node_id).map(|node| node.addr.clone());
        let applied = store.applied().log_id;
        let facts = SurvivorFacts {
            addr: known.or_else(|| store.registered(name).map(|(_, _, addr)| addr)),
            cluster_id,
            node_id,
            name: name.to_owned(),
            members: membership.nodes.iter().map(|(id, node)| (node.name.clone(), is_voter(id))).collect(),
            committed: log.committed().max(applied),
            last_log: log.bounds().last.max(applied),
            begun,
            is_converted,
            damage: tolerable_damage(data_dir, &identity, &store)?,
        };
        Ok(Self { data_dir: data_dir.into(), identity, node_id, log, store, facts, skipped_revisions })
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
            time_ms: self.store.history(false).map_or(0, |history| history.latest_ms()),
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
        let path = wal_dir(&self.data_dir);
        self.append(addr, jump).map_err(|source| OfflineError::Io { path, source })?;
        failpoint::reach("recover-appended");
        OtherClusters::replacing(&self.facts.cluster_id).save(&self.data_dir)?;
        self.identity.recovering_from = None;
        self.identity.bootstrap = false;
        self.identity.save(&self.data_dir)?;
        Ok(self.identity.cluster_id.unwrap_or_default())
    }

    /// Appends to the log what the leader of a new term would that is its only member.
    fn append(&self, addr: &MemberAddr, jump: u64) -> std::io::Result<()> {
        fit_log(&self.log, self.store.applied().log_id)?;
        let last = self.log.bounds().last.unwrap_or_default();
        let voted = self.log.vote().map_or(0, |vote| vote.term);
        let term = voted.max(last.term) + 1;
        let vote = Vote { term, node_id: self.node_id, committed: true };
        durably(|done| self.log.save_vote(vote, done))?;
        let alone = MembershipRecord::single(self.node_id, &self.facts.name, addr);
        let advance = SharedCommand::new(Arc::new(Command::AdvanceRevision { by: jump }));
        let entries = vec![
            (LogId { term, index: last.index + 1 }, LogPayload::Membership(alone)),
            (LogId { term, index: last.index + 2 }, LogPayload::Command(advance)),
        ];
        durably(|done| self.log.append(entries, done))
    }
}

fn check_quarantine(data_dir: &Path) -> Result<(), OfflineError> {
    match quarantine::found(data_dir).map_err(|e| refused(data_dir, &e.to_string()))? {
        Some((Phase::Moving | Phase::Joining, reason)) => Err(refused(
            data_dir,
            &format!(
                "{reason}, and the data was moved to {QUARANTINED}/: see docs/recovery.md, \"Corrupt data\""
            ),
        )),
        Some((Phase::Found | Phase::Rebuilding | Phase::Over, _)) | None => Ok(()),
    }
}

/// Opens the stores of a member, which must have both.
fn open_stores(
    data_dir: &Path,
    store: StoreOptions,
    log: LogOptions,
) -> Result<(DiskLog<LogPayload>, StateMachine), OfflineError> {
    for part in [wal_dir(data_dir), data_dir.join("rocksdb")] {
        if !std::fs::read_dir(&part).is_ok_and(|mut files| files.next().is_some()) {
            let (what, reason) = (part.display().to_string(), "it is missing or empty".into());
            return Err(StorageError::Corrupt { what, reason }.into());
        }
    }
    Ok(open_on_disk(data_dir, log, store)?)
}

/// A log that has lost its end, or a copy that differs from the cluster, may be the best that is left. A damaged state is an error.
fn tolerable_damage(
    data_dir: &Path,
    identity: &Identity,
    store: &StateMachine,
) -> Result<Option<String>, OfflineError> {
    let log = DiskLog::<LogPayload>::inspect(&wal_dir(data_dir), Some(&identity.instance))?;
    let damage = noted_damage(data_dir)?.map(|noted| noted.reason).or(log.damage);
    if damage.is_some() {
        store.scrub(&mut |_| true)?;
    }
    Ok(damage)
}

/// What follows from the entries that the store has not applied.
struct Unapplied {
    /// The last one in the log or, if there is none, that of the store.
    membership: Option<MembershipRecord>,
    /// By earlier recoveries.
    skipped_revisions: u64,
}

fn read_unapplied(log: &DiskLog<LogPayload>, store: &StateMachine) -> std::io::Result<Unapplied> {
    let applied = store.applied();
    let membership = applied.membership.as_ref().map(|(_, bytes)| log_entry::decode(bytes)).transpose()?;
    let mut found = Unapplied { membership, skipped_revisions: 0 };
    let mut next = applied.log_id.map_or(0, |id| id.index + 1);
    loop {
        let entries = log.read(next..u64::MAX, READ_BYTES_MAX)?;
        let Some((last, _)) = entries.last() else { return Ok(found) };
        next = last.index + 1;
        for (_, payload) in entries {
            match payload {
                LogPayload::Membership(membership) => found.membership = Some(membership),
                LogPayload::Command(command) => {
                    if let Command::AdvanceRevision { by } = *command.inner {
                        found.skipped_revisions = found.skipped_revisions.saturating_add(by);
                    }
                }
                LogPayload::Blank => {}
            }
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
