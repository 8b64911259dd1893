//! Starts consensus from a data directory. Damaged data are healed first.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_storage::{check_space_to_start, is_disk_full, Damage, DamageKind};

use crate::bootstrap::error::BootError;
use crate::bootstrap::facts::Entry;
use crate::bootstrap::find_peers::{find_peers, warn_of_missing_peers, STATUS_TIMEOUT};
use crate::bootstrap::give_way::CallerInquiry;
use crate::bootstrap::heal::{heal, Healed, Need};
use crate::bootstrap::obtain_identity::{obtain_identity, Origin};
use crate::bootstrap::options::BootOptions;
use crate::bootstrap::repair_report::report_during;
use crate::bootstrap::wait_reason::Notice;
use crate::log_place::claim_log;
use crate::repair::journal::Journal;
use crate::repair::known_members::Members;
use crate::tasks::{spawn, spawn_blocking, spawn_on};
use crate::transport::Tcp;
use crate::{migration, Consensus, ConsensusConfig};

/// One start may find nothing, then fetch a snapshot, then install it, and have to repeat the last two.
const HEALINGS_MAX: u32 = 5;
const SPACE_RETRY: Duration = Duration::from_secs(1);

/// Starts the node. It waits for as long as it takes to get disk space, and to join or form a cluster.
pub async fn boot(mut options: BootOptions) -> Result<Consensus, BootError> {
    let consensus = start_with_space(&options).await?;
    let known = options.known_peers();
    if !known.is_empty() {
        let client = options.client(STATUS_TIMEOUT, Some(consensus.status().node.id));
        spawn(find_peers(consensus.clone(), client, known));
    } else if options.entry == Entry::Alone {
        let context = &consensus.running.context;
        spawn_on(&context.runtime, warn_of_missing_peers(context.clone()));
    }
    options.notice.send_replace(None);
    if consensus.running.standing.may_give_way() {
        // The port belongs to consensus now, and must close with it.
        options.raft_listeners.clear();
        let link = options.link(None)?;
        let running = &consensus.running;
        let inquiry =
            CallerInquiry { context: running.context.clone(), log: running.log.clone(), options, link };
        running.standing.inquire_with(Box::new(inquiry));
    }
    Ok(consensus)
}

/// Repeats a start that finds the disk full. After an exit, a service manager would only do the same, with nothing to show why.
async fn start_with_space(options: &BootOptions) -> Result<Consensus, BootError> {
    loop {
        let error = match start_healed(options).await {
            Err(error) if is_disk_full(&error) => error,
            started => return started,
        };
        let notice = Notice {
            situation: format!("waiting for disk space: {error}"),
            ways_out: "Remove the files of other programs, or enlarge the disk. The node continues by itself"
                .into(),
        };
        log::warn!("{notice}");
        options.notice.send_replace(Some(notice));
        sleep(SPACE_RETRY).await;
    }
}

async fn start_healed(options: &BootOptions) -> Result<Consensus, BootError> {
    if let Some(dir) = &options.node.data_dir {
        let probed = dir.clone();
        spawn_blocking(move || check_space_to_start(&probed))
            .await?
            .map_err(|error| BootError::Failed(error.to_string()))?;
        claim_log(dir, options.node.log.place.as_deref())
            .map_err(|error| BootError::Failed(format!("cannot use the log: {error}")))?;
        migration::begin(dir)?;
        // This file is checked now, because the running node replaces it.
        Members::load(dir)?;
    }
    let mut need = None;
    let mut kind = DamageKind::Files;
    for _ in 0..HEALINGS_MAX {
        let reason = match start(options, need.take()).await {
            Err(BootError::Corrupt(reason)) => reason,
            started => return started,
        };
        options.notice.send_replace(Some(Notice::of_progress("verifying and repairing its data".into())));
        match report_during(options, heal(options, Damage { kind, reason })).await? {
            // If the data verify and still do not open, the cause is a file that RocksDB only needs for writing.
            Healed::FoundNothing => kind = DamageKind::State,
            Healed::Repaired => {}
            Healed::Needs(needed) => need = Some(*needed),
        }
    }
    start(options, need).await
}

async fn start(options: &BootOptions, need: Option<Need>) -> Result<Consensus, BootError> {
    let Origin { identity, founding, stores } = obtain_identity(options, need).await?;
    let journal = options.node.data_dir.as_deref().map(Journal::load).transpose()?;
    if let Some(damage) = journal.and_then(|journal| journal.damage) {
        return Err(BootError::Corrupt(damage.reason));
    }
    let listener = options.raft_port()?;
    let me = options.member(&identity)?;
    log::info!("{} (id {}) of cluster {}", me.name, me.id, me.cluster_id);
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
    Ok(spawn_blocking(move || Consensus::start(config)).await??)
}

#[cfg(test)]
#[path = "boot_tests.rs"]
mod tests;
