//! Finds what a data directory has, and finishes the changes of it that an earlier process has begun.

use std::path::Path;

use vaultdb_kv::pinned_path::as_given;
use vaultdb_storage::{remove, write_atomic};

use super::error::BootError;
use super::facts::{Directory, Entry};
use super::heal::Need;
use super::options::BootOptions;
use super::stage;
use crate::create_log;
use crate::identity::{self, Identity};
use crate::repair::known_members::Members;
use crate::repair::quarantine::{self, Phase, Rebuild};
use crate::split_brain::other_clusters::OtherClusters;
use crate::stores::has_files;

/// Exists while the last start had `--force-new-cluster`.
const FORCED: &str = "forced";
/// All that a node has of its cluster, besides its identity.
const OF_THE_CLUSTER: [&str; 6] =
    ["wal", "rocksdb", "snapshots", "members.json", "sites.json", "other-clusters.json"];

pub(super) struct Found {
    pub directory: Directory,
    /// A new one if the directory has none that can be used.
    pub identity: Identity,
    /// The peers that the settings or the directory name.
    pub peers: Vec<String>,
}

/// Nothing is marked yet: the damage may pass, or a member may come that can repair it.
pub(super) fn damaged(options: &BootOptions, Need { reason, kept, .. }: &Need) -> Result<Found, BootError> {
    let dir = options.node.data_dir.as_deref().ok_or_else(|| BootError::Fatal(reason.clone()))?;
    let Rebuild { cluster_id, former_id, peers } =
        quarantine::plan(dir, &options.name, reason, &options.known_peers())?;
    let directory =
        Directory::Damaged { cluster_id, former_id, reason: reason.clone(), may_fetch: kept.is_some() };
    Ok(Found { directory, identity: Identity::new(&options.name), peers })
}

pub(super) fn examine(options: &BootOptions) -> Result<Found, BootError> {
    let (name, peers) = (&options.name, options.known_peers());
    let new = Found { directory: Directory::Empty, identity: Identity::new(name), peers };
    let Some(dir) = options.node.data_dir.as_deref() else { return Ok(new) };
    stage::clean_up(dir)?;
    let was_forced = dir.join(FORCED).exists();
    let is_forced = options.forces && !was_forced;
    let rebuild = match quarantine::found(dir)? {
        None | Some((Phase::Rebuilding | Phase::Over, _)) => None,
        Some((Phase::Found, _)) if is_forced => None,
        Some((Phase::Found, reason)) if !options.rebuild_after_corruption => {
            return Err(BootError::Fatal(format!(
                "{reason}; rebuild_after_corruption is off: see docs/operate/recovery.md, \"Corrupt data\""
            )));
        }
        Some((Phase::Found, reason)) => {
            return damaged(options, &Need { reason, kept: None, has_state: false })
        }
        Some((Phase::Moving | Phase::Joining, _)) => Some(quarantine::set_aside(dir, name, &new.peers)?),
    };
    // A recovery finds out from the data whose they are.
    if is_forced && !Identity::is_readable(dir) && has_files(&dir.join("rocksdb")) {
        return Ok(Found { directory: Directory::Member { was_forced }, ..new });
    }
    let found = match Identity::load(dir, name)? {
        Some(identity) if identity.node_id.is_some() => {
            quarantine::joined(dir)?;
            let directory = match (&identity.recovering_from, OtherClusters::load(dir).original) {
                (Some(_), _) => Directory::Recovering,
                (None, Some(original)) => Directory::Copy { original },
                (None, None) => Directory::Member { was_forced },
            };
            return Ok(Found { directory, identity, peers: Vec::new() });
        }
        Some(identity) if identity.has_abandoned_data => {
            OF_THE_CLUSTER.iter().try_for_each(|part| remove(&dir.join(part)))?;
            new.identity.save(dir)?;
            let directory = match options.entry {
                // The founders would form their cluster again before the older one has called them.
                Entry::Form { .. } => Directory::Emptied { cluster_id: None, former_id: None },
                Entry::Alone | Entry::Join => Directory::Joining,
            };
            Found { directory, ..new }
        }
        // The node was restarted before it had joined, and asks again as the same instance.
        Some(identity) => Found { directory: Directory::Joining, identity, ..new },
        None if rebuild.is_some() => new,
        None => refuse_orphaned_data(dir).map(|()| new)?,
    };
    // The log comes before the identity, so that a member without a log has lost it.
    if !create_log(dir, options.node.log.clone())? {
        return Err(orphaned(dir, "wal"));
    }
    Ok(match rebuild {
        Some(Rebuild { cluster_id, former_id, peers }) => Found {
            directory: Directory::Emptied { cluster_id: Some(cluster_id), former_id },
            peers,
            ..found
        },
        None if options.has_lost_files => {
            Found { directory: Directory::Emptied { cluster_id: None, former_id: None }, ..found }
        }
        None => found,
    })
}

/// The node may have come here from a quarantine, or from a copy that has failed.
pub(super) fn finish_join(dir: &Path) -> Result<(), BootError> {
    stage::clean_up(dir)?;
    Ok(quarantine::joined(dir)?)
}

/// A new cluster over data without an identity would hide what was lost.
fn refuse_orphaned_data(dir: &Path) -> Result<(), BootError> {
    // An empty log is fine: a crash before the identity was saved leaves one.
    match ["rocksdb", quarantine::QUARANTINED, quarantine::FIRST]
        .into_iter()
        .find(|name| has_files(&dir.join(name)))
    {
        Some(name) => Err(orphaned(dir, name)),
        None => Ok(()),
    }
}

fn orphaned(dir: &Path, name: &str) -> BootError {
    BootError::Corrupt(format!(
        "{} contains {name}/ but no identity.json: restore the file, or empty the directory to join as a new node",
        as_given(dir.display())
    ))
}

/// Records whether this start has `--force-new-cluster`. The flag often stays, and must not split the cluster at the next start.
pub(super) fn record_force(options: &BootOptions) -> Result<(), BootError> {
    let Some(dir) = options.node.data_dir.as_deref() else { return Ok(()) };
    match (options.forces, dir.join(FORCED).exists()) {
        (true, false) => write_atomic(dir, FORCED, b"")?,
        (false, true) => {
            remove(&dir.join(FORCED))?;
            log::info!(
                "this start has no --force-new-cluster, so that flag acts again when it is next given"
            );
        }
        (true, true) | (false, false) => {}
    }
    Ok(())
}

/// The member whose data are in a directory, even if they are damaged.
pub struct KnownMember {
    pub name: String,
    /// Where it admitted nodes when it last ran.
    pub address: Option<String>,
}

/// Changes nothing.
pub fn known_member(data_dir: &Path) -> Option<KnownMember> {
    let members = Members::load(data_dir).ok().flatten();
    let name = match identity::FILE.load::<Identity>(&stage::place_of_identity(data_dir)) {
        Ok(Some(identity)) if identity.has_abandoned_data => return None,
        Ok(Some(identity)) if identity.node_id.is_some() => identity.name,
        _ => members.as_ref()?.name.clone(),
    };
    Some(KnownMember { name, address: members.and_then(|members| members.own_address()) })
}

/// Takes a node that has joined no cluster out of every plan that lists it. Its foreign data are no longer those that it has shown.
///
/// # Errors
/// If the identity cannot be read or written.
pub fn renew_instance(data_dir: &Path) -> Result<(), BootError> {
    if let Some(known) = identity::FILE.load::<Identity>(data_dir)?.filter(|known| known.node_id.is_none()) {
        Identity { instance: Identity::new(&known.name).instance, ..known }.save(data_dir)?;
    }
    Ok(())
}
