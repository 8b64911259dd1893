//! Carries out the remedy for a damaged data directory, before Raft starts (ADR 50).
//!
//! Invariant: the identity and the vote stay as they are, and so does every entry after the state. Each start inspects the directory
//! anew, so a repair that is interrupted continues from whatever it has left.

use std::path::Path;
use std::sync::Arc;

use vaultdb_kv::disk::snapshot_cost;
use vaultdb_kv::{failpoint, unix_ms};
use vaultdb_storage::{
    remove, CommitStatus, Damage, DamageKind, DiskLog, IntactLog, LogOptions, Snapshot, StateFiles,
    StateMachine, StorageError,
};

use super::donors::Offer;
use super::error::BootError;
use super::options::BootOptions;
use crate::api::{DataPart, Repair};
use crate::identity::Identity;
use crate::offline::{inspect, Inspection, Remedy, Source};
use crate::repair::history_check::fork_at;
use crate::repair::journal::{Journal, REPAIRS_MAX};
use crate::repair::quarantine;
use crate::snapshot::fetch::fetch_offer;
use crate::tasks::spawn_blocking;
use crate::transport::connection::CallError;
use crate::{migration, wal_dir, LogPayload, NodeOptions};

/// The folder into which the snapshot of another member is fetched.
const STAGE: &str = "repairing";
const MANUAL: &str =
    "run `vaultdb check` on the directory, and see docs/operate/recovery.md, \"Corrupt data\"";

/// Damage that only other nodes can heal.
#[derive(Debug, Clone)]
pub(super) struct Need {
    pub reason: String,
    /// What the node keeps if a member gives it a state. This is `None` if the node must be rebuilt under a new id.
    pub kept: Option<(Identity, IntactLog)>,
    /// The node's state or its snapshot is intact, and may heal others.
    pub has_state: bool,
}

/// The outcome of a node's attempt to heal itself.
pub(super) enum Healed {
    FoundNothing,
    Repaired,
    Needs(Box<Need>),
}

/// Verifies the data directory, and repairs what needs no other node. `suspected` is the reason why the data did not open.
pub(super) async fn heal(options: &BootOptions, suspected: Damage) -> Result<Healed, BootError> {
    let Some(dir) = options.node.data_dir.clone() else { return Err(BootError::Fatal(suspected.reason)) };
    let node = options.node.clone();
    let may_repair = options.rebuild_after_corruption;
    log::warn!("{}: verifying all data", suspected.reason);
    spawn_blocking(move || heal_directory(&dir, &node, may_repair, suspected)).await?
}

fn heal_directory(
    dir: &Path,
    node: &NodeOptions,
    may_repair: bool,
    suspected: Damage,
) -> Result<Healed, BootError> {
    let refuse = |reason: &str, why: &str| Err(BootError::Fatal(format!("{reason}; {why}: {MANUAL}")));
    let needs = |reason, kept, has_state| Ok(Healed::Needs(Box::new(Need { reason, kept, has_state })));
    failpoint::delay("repair-slow");
    // The formats of release 0.1.0 are only converted, not inspected.
    if migration::is_under_way(dir)? {
        return if may_repair {
            needs(suspected.reason, None, false)
        } else {
            Err(BootError::Fatal(suspected.reason))
        };
    }
    let mut found = inspect(dir, &node.store)?;
    found.noted.get_or_insert(suspected);
    let Some(reason) = found.damage().map(str::to_owned) else {
        log::info!("all data are intact");
        settle(dir, None)?;
        return Ok(Healed::FoundNothing);
    };
    match found.remedy() {
        Remedy::Keep => refuse(&reason, "this copy may be the only one with those writes, so it is kept"),
        _ if !may_repair => refuse(&reason, "rebuild_after_corruption is off"),
        Remedy::Rebuild => needs(reason, None, found.can_give_state()),
        _ if Journal::load(dir)?.has_reached_limit() => {
            refuse(&reason, &format!("this node was repaired {REPAIRS_MAX} times within an hour"))
        }
        Remedy::Fetch(log) => needs(reason, found.identity.ok().map(|identity| (identity, log)), false),
        Remedy::Local(source, log) => {
            let (part, source) = repair(dir, node, found, &source, log)?;
            let repair = Repair { part, source, reason, at_ms: unix_ms() };
            log::warn!("{repair}");
            settle(dir, Some(repair))?;
            Ok(Healed::Repaired)
        }
    }
}

/// Ends a repair, or notes that none is needed any more.
pub(super) fn settle(dir: &Path, repair: Option<Repair>) -> Result<(), StorageError> {
    remove(&dir.join(STAGE))?;
    Journal::settle(dir, repair)
}

/// Repairs the directory from `source`. Returns which data were replaced, and from where.
fn repair(
    dir: &Path,
    node: &NodeOptions,
    found: Inspection,
    source: &Source,
    log: IntactLog,
) -> Result<(DataPart, String), StorageError> {
    let files = StateFiles::new(dir, &node.store);
    if found.snapshot.is_err() {
        files.remove_snapshots()?;
    }
    let (part, from) = match source {
        Source::State(_) if found.log.damage.is_some() => (DataPart::Log, Repair::OWN_STATE),
        Source::State(_) => (DataPart::Snapshot, Repair::OWN_STATE),
        Source::Snapshot(_) => (DataPart::State, found.fetched_from.as_deref().unwrap_or("its own snapshot")),
        Source::Log => (DataPart::State, "its own log"),
    };
    source.install(&files)?;
    failpoint::reach("repair-step");
    if found.log.damage.is_some() {
        let options =
            LogOptions { owner: found.identity.ok().map(|identity| identity.instance), ..node.log.clone() };
        DiskLog::<LogPayload>::keep_intact(&wal_dir(dir), options, log, source.applied())?;
    }
    Ok((part, from.to_owned()))
}

/// Makes the offered snapshot this node's own, from which [`heal`] then replaces the state. After the inner error, another
/// attempt may succeed.
pub(super) async fn fetch_snapshot(
    options: &BootOptions,
    dir: &Path,
    need: &Need,
    Offer { donor, connection, meta: offer }: Offer,
) -> Result<Result<(), CallError>, BootError> {
    let (_, log) = need.kept.as_ref().expect("only a node that keeps its id fetches");
    let own_dir = dir.to_owned();
    let node = options.node.clone();
    let offered = offer.clone();
    let prepare = move || {
        let stage = open_stage(&own_dir, &node)?;
        let received: u64 = stage.receive_snapshot(offered.clone())?.received().iter().sum();
        make_room(&own_dir, &node, &stage, offered.bytes() - received).map(|()| Arc::new(stage))
    };
    let stage = spawn_blocking(prepare).await??;
    let snapshot = match fetch_offer(&connection, stage.clone(), offer).await {
        Ok(snapshot) => snapshot,
        Err(error) => return Ok(Err(error)),
    };
    let dir = dir.to_owned();
    let node = options.node.clone();
    let log = *log;
    let reason = need.reason.clone();
    let adopt = move || {
        if let Some(fork) = find_fork(&stage, &snapshot, log)? {
            return Journal::note_damage(&dir, fork);
        }
        // The stage must be closed before its snapshot is moved.
        drop(snapshot);
        drop(stage);
        StateFiles::new(&dir, &node.store).take_snapshots_of(&dir.join(STAGE))?;
        failpoint::reach("repair-step");
        Journal::note_fetched(&dir, reason, donor)
    };
    Ok(Ok(spawn_blocking(adopt).await??))
}

/// Opens the staging directory. It keeps what an interrupted transfer has received, and nothing else.
fn open_stage(dir: &Path, node: &NodeOptions) -> Result<StateMachine, StorageError> {
    StateFiles::new(&dir.join(STAGE), &node.store).remove_state()?;
    StateMachine::open(&dir.join(STAGE), node.store.clone())
}

/// Removes damaged data until the snapshot fits. The donor has verified its offer, so those data are worth less than their space.
fn make_room(dir: &Path, node: &NodeOptions, stage: &StateMachine, bytes: u64) -> Result<(), StorageError> {
    let lacks_room = || stage.free_bytes().map(|free| free < Some(snapshot_cost(bytes)));
    if lacks_room()? {
        quarantine::remove_tables(dir)?;
    }
    if lacks_room()? {
        log::warn!("the snapshot does not fit beside the damaged state of this node: removing that");
        let files = StateFiles::new(dir, &node.store);
        files.remove_snapshots()?;
        files.remove_state()?;
    }
    Ok(())
}

/// Installs the snapshot in the stage, and compares its history with what this node knows to be committed.
fn find_fork(
    stage: &StateMachine,
    snapshot: &Snapshot,
    log: IntactLog,
) -> Result<Option<Damage>, StorageError> {
    stage.install_snapshot(snapshot)?;
    let lost = log.committed.filter(|committed| stage.commit_status(*committed) == CommitStatus::Lost);
    Ok(lost.map(|lost| Damage { kind: DamageKind::Fork, reason: fork_at(lost.index) }))
}
