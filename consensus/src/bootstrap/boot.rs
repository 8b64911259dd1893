//! From a data directory to running consensus. Corrupt data is set aside, and the node rebuilt from its peers.

use std::sync::Arc;
use std::time::Duration;

use crate::bootstrap::error::BootError;
use crate::bootstrap::find_peers::{find_peers, STATUS_TIMEOUT};
use crate::bootstrap::join_cluster::{wait_for_majority, Target};
use crate::bootstrap::obtain_identity::{obtain_identity, rejoin, Origin};
use crate::bootstrap::options::BootOptions;
use crate::repair::known_members::Members;
use crate::repair::quarantine::{self, Phase, QuarantineError, Rebuild};
use crate::transport::Tcp;
use crate::{migration, Consensus, ConsensusConfig};

/// How long a node with corrupt data waits for a majority of the others, which may be starting as well. Its next start asks
/// again.
const MAJORITY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Waits for as long as it takes to join or form a cluster.
pub async fn boot(options: BootOptions) -> Result<Consensus, BootError> {
    if let Some(dir) = &options.node.data_dir {
        migration::begin(dir)?;
        // The running node replaces this file.
        Members::load(dir)?;
    }
    let rebuild = set_aside(&options).await?;
    let consensus = match start(&options, rebuild).await {
        Err(BootError::Corrupt(reason)) => {
            let Some(dir) = options.node.data_dir.as_deref().filter(|_| options.rebuild_after_corruption)
            else {
                return Err(BootError::Unfit(reason));
            };
            quarantine::check(dir, &options.name, &reason, &options.known_peers())?;
            quarantine::mark(dir, &reason).map_err(QuarantineError::from)?;
            let rebuild = set_aside(&options).await?;
            start(&options, rebuild).await?
        }
        started => started?,
    };
    let known = options.known_peers();
    if !known.is_empty() && options.addr.has_http_port() {
        let client = options.client(STATUS_TIMEOUT, Some(consensus.status().node.id));
        tokio::spawn(find_peers(consensus.clone(), client, known));
    }
    Ok(consensus)
}

/// Sets data aside that are marked as corrupt, unless the cluster needs them, or finishes what an earlier process began.
async fn set_aside(options: &BootOptions) -> Result<Option<Rebuild>, BootError> {
    let Some(dir) = options.node.data_dir.as_deref() else { return Ok(None) };
    let (name, others) = (&options.name, options.known_peers());
    match quarantine::found(dir)? {
        None | Some((Phase::Rebuilding | Phase::Over, _)) => return Ok(None),
        Some((Phase::Found, reason)) if !options.rebuild_after_corruption => {
            return Err(BootError::Unfit(format!(
                "{reason}; rebuild_after_corruption is off: see docs/recovery.md, \"Corrupt data\""
            )));
        }
        Some((Phase::Found, reason)) => {
            let Rebuild { cluster_id, peers, .. } = quarantine::plan(dir, name, &others)?;
            let target = Target { members: peers, cluster_id: Some(cluster_id) };
            wait_for_majority(options, &target, MAJORITY_WAIT_MAX).await.map_err(|answers| {
                BootError::Unfit(format!(
                    "{reason}; no majority is running ({answers}), so nothing was moved. Start the other nodes. If they are \
                     corrupt, too, see docs/recovery.md, \"More than half of the nodes are corrupt\""
                ))
            })?;
        }
        Some((Phase::Moving | Phase::Joining, _)) => {}
    }
    Ok(Some(quarantine::set_aside(dir, name, &others)?))
}

async fn start(options: &BootOptions, rebuild: Option<Rebuild>) -> Result<Consensus, BootError> {
    let origin = match (rebuild, options.node.data_dir.as_deref()) {
        (Some(rebuild), Some(dir)) => rejoin(options, dir, rebuild).await,
        _ => obtain_identity(options).await,
    };
    let Origin { identity, founding, stores } = origin?;
    let listener = options.raft_port().map_err(|e| BootError::Failed(format!("the Raft port: {e}")))?;
    let incomplete = || BootError::Unfit("the identity is incomplete".into());
    let me = identity.member(options.addr.clone()).ok_or_else(incomplete)?;
    log::info!("node {} \"{}\" of cluster {}", me.id, me.name, me.cluster_id);
    let config = ConsensusConfig {
        node: options.node.clone(),
        me,
        bootstrap: identity.bootstrap,
        founders: identity.founders,
        founding,
        listener: Box::new(listener),
        dialler: Arc::new(Tcp { listen_ip: options.listen_ip() }),
        certificates: options.certificates.clone(),
        peer_certificate: options.peer_certificate.clone(),
        stores,
    };
    // Opening the stores reads the disk and replays the log.
    let started = tokio::task::spawn_blocking(move || Consensus::start(config)).await;
    Ok(started.map_err(|e| BootError::Failed(e.to_string()))??)
}

#[cfg(test)]
#[path = "boot_tests.rs"]
mod tests;
