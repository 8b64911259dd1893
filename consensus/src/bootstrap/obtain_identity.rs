//! Which node of which cluster starts: the one on disk, or a new one that founds, forms or joins a cluster.
//!
//! Invariant: an identity is complete on disk before the node answers anyone under it.

use std::path::Path;

use vaultdb_client::JoinRequest;
use vaultdb_kv::pinned_path::as_given;

use crate::bootstrap::discover::{discover, tell_founders, Discovered};
use crate::bootstrap::error::BootError;
use crate::bootstrap::join_cluster::{join_cluster, Target};
use crate::bootstrap::options::{BootOptions, FormOptions};
use crate::bootstrap::staged_restore;
use crate::identity::Identity;
use crate::repair::quarantine::{self, Rebuild};
use crate::{create_log, Stores};

pub(super) struct Origin {
    pub identity: Identity,
    /// Whether this node has just proposed a cluster, and leads it first.
    pub founding: bool,
    /// Opened while the node waited for others.
    pub stores: Option<Stores>,
}

impl From<Identity> for Origin {
    fn from(identity: Identity) -> Self {
        Origin { identity, founding: false, stores: None }
    }
}

/// The identity on disk. A new node first founds, forms or joins a cluster.
pub(super) async fn obtain_identity(options: &BootOptions) -> Result<Origin, BootError> {
    let dir = options.node.data_dir.as_deref();
    dir.map_or(Ok(()), staged_restore::clean_up)?;
    let mut identity = match dir.map(|dir| Identity::load(dir, &options.name)).transpose()?.flatten() {
        Some(known) if known.recovering_from.is_some() => {
            return Err(BootError::Failed(
                "vaultdb recover did not finish: run vaultdb recover again".into(),
            ));
        }
        Some(known) if known.node_id.is_some() => {
            note_unused_restore(options, "this node has its data");
            return Ok(known.into());
        }
        // The node was restarted before it had joined, and asks again as the same instance.
        Some(known) if !options.join.is_empty() || options.form.is_some() => known,
        Some(_) => {
            let reason =
                "this node was started to join a cluster and has not joined yet: start it with -join or \
                          --bootstrap-expect";
            return Err(BootError::Failed(reason.into()));
        }
        None => {
            dir.map_or(Ok(()), refuse_orphaned_data)?;
            Identity::new(&options.name)
        }
    };
    if let Some(dir) = dir {
        make_log(dir, options)?;
    }
    if let Some(form) = &options.form {
        save(&identity, options)?;
        return form_cluster(options, form, identity).await;
    }
    if options.join.is_empty() {
        identity.bootstrap();
    } else {
        save(&identity, options)?;
        join(&mut identity, options, Target { members: options.join.clone(), cluster_id: None }).await?;
    }
    save(&identity, options)?;
    Ok(identity.into())
}

/// A new node id in the same cluster, for a node whose data was set aside.
pub(super) async fn rejoin(options: &BootOptions, dir: &Path, rebuild: Rebuild) -> Result<Origin, BootError> {
    let mut identity = match Identity::load(dir, &options.name)? {
        Some(known) => known,
        None => {
            make_log(dir, options)?;
            Identity::new(&options.name)
        }
    };
    if identity.node_id.is_none() {
        identity.save(dir)?;
        log::warn!(
            "rebuilding this node from {}; it was node {} of cluster {}, and its old data is in {}/. This needs a \
             leader: if more than half of the nodes are corrupt, see docs/recovery.md, \"Corrupt data\"",
            rebuild.peers.join(", "),
            rebuild.former_id.map_or("?".into(), |id| id.to_string()),
            rebuild.cluster_id,
            quarantine::QUARANTINED
        );
        let target = Target { members: rebuild.peers, cluster_id: Some(rebuild.cluster_id) };
        join(&mut identity, options, target).await?;
        identity.save(dir)?;
    }
    quarantine::joined(dir)?;
    Ok(identity.into())
}

/// Forms a cluster with other new nodes, or joins the one that a peer belongs to.
async fn form_cluster(
    options: &BootOptions,
    form: &FormOptions,
    mut identity: Identity,
) -> Result<Origin, BootError> {
    let node = options.node.clone();
    // A restore replaces the stores.
    let opening = form.restorer.is_none().then(|| tokio::task::spawn_blocking(move || Stores::open(&node)));
    let link = options.newcomer_link()?;
    let founding = match discover(options, form, &identity, &link).await? {
        Discovered::Restored => {
            let dir = options.node.data_dir.as_deref();
            let restored = dir.map(|dir| Identity::load(dir, &options.name)).transpose()?.flatten();
            identity = restored.ok_or_else(|| BootError::Unfit("the restore left no identity".into()))?;
            false
        }
        Discovered::Existing => {
            note_unused_restore(options, "a peer belongs to a cluster, which this node joins");
            join(&mut identity, options, Target { members: form.peers.clone(), cluster_id: None }).await?;
            save(&identity, options)?;
            false
        }
        Discovered::New { plan, is_proposer } => {
            if !identity.found(plan.clone()) {
                return Err(BootError::Failed("the cluster was formed without this node".into()));
            }
            save(&identity, options)?;
            if is_proposer {
                tell_founders(&link, &plan, &identity.instance);
            }
            is_proposer
        }
    };
    let stores = match opening {
        Some(opening) => Some(opening.await.map_err(|e| BootError::Failed(e.to_string()))??),
        None => None,
    };
    Ok(Origin { identity, founding, stores })
}

fn note_unused_restore(options: &BootOptions, reason: &str) {
    // In etcd's place, each node has the same data, and only one of them restores it.
    if options.addr.has_http_port() && options.form.as_ref().is_some_and(|form| form.restorer.is_some()) {
        log::warn!("not restoring: {reason}. A restore needs all nodes empty; after one, remove the restore_* settings");
    }
}

async fn join(identity: &mut Identity, options: &BootOptions, target: Target) -> Result<(), BootError> {
    let request = JoinRequest {
        name: identity.name.clone(),
        addr: options.addr.raft.clone(),
        http_addr: options.addr.http.clone(),
        instance: Some(identity.instance.clone()),
        learner: options.learner,
        versions: options.node.store.versions,
    };
    let (cluster_id, node_id) = join_cluster(options, &target, &request).await?;
    (identity.cluster_id, identity.node_id) = (Some(cluster_id), Some(node_id));
    Ok(())
}

fn save(identity: &Identity, options: &BootOptions) -> Result<(), BootError> {
    options.node.data_dir.as_deref().map_or(Ok(()), |dir| Ok(identity.save(dir)?))
}

/// Comes before the identity, so that a member without a log has lost it.
fn make_log(dir: &Path, options: &BootOptions) -> Result<(), BootError> {
    match create_log(dir, options.node.log.clone())? {
        true => Ok(()),
        false => Err(orphaned(dir, "wal")),
    }
}

/// A new cluster over data without an identity would hide what was lost.
fn refuse_orphaned_data(dir: &Path) -> Result<(), BootError> {
    // An empty log is fine: a crash before the identity was saved leaves one.
    let has_files =
        |name: &str| std::fs::read_dir(dir.join(name)).is_ok_and(|mut files| files.next().is_some());
    match ["rocksdb", quarantine::QUARANTINED, quarantine::FIRST].into_iter().find(|name| has_files(name)) {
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
