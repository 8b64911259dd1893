//! Injects faults on request, for tests and demonstrations.
//!
//! Faults that last are only switched on here: the log, the transport and the disk budget ask the shared
//! [`vaultdb_kv::Faults`] whether to fail.

mod corrupt_file;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::timeout;
use vaultdb_consensus::tasks::spawn_blocking;
use vaultdb_kv::faults::FAULTS_MAX;
use vaultdb_kv::{ActiveFault, FaultKind};

use crate::node_state::NodeState;
use crate::runtime::component::ComponentId;
use crate::runtime::lifecycle::ActorFault;
use crate::runtime::mailbox::Mailbox;
use crate::status::EventKind;
use crate::supervisor::{InjectActorFault, Supervisor};

pub use corrupt_file::DataFile;

/// Longest wait until the files of the store no longer change.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait for the supervisor's answer.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultRequest {
    /// Lasts until it is cleared, at most for `duration`.
    Timed { kind: FaultKind, duration: Duration },
    /// Affects every actor with this name, once.
    Actor { component: String, fault: ActorFault },
    /// Flips bits in one file.
    FlipBits(DataFile),
    /// Changes the replicated state of this node, so that it differs from the other nodes.
    FlipState,
}

/// Why no fault was injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultError {
    /// Fault injection is disabled.
    Disabled,
    NoSuchComponent {
        name: String,
    },
    NoSuchPeer {
        name: String,
    },
    TooMany {
        faults_max: usize,
    },
    /// This node has nothing that could fail in this way.
    Impossible {
        reason: String,
    },
    /// The node is starting or stopping.
    Unavailable,
    Failed {
        reason: String,
    },
}

impl fmt::Display for FaultError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultError::Disabled => f.write_str("fault injection is disabled"),
            FaultError::NoSuchComponent { name } => write!(f, "this node has no actor named \"{name}\""),
            FaultError::NoSuchPeer { name } => write!(f, "this node has no peer named \"{name}\""),
            FaultError::TooMany { faults_max } => write!(f, "{faults_max} faults are already active"),
            FaultError::Impossible { reason } | FaultError::Failed { reason } => f.write_str(reason),
            FaultError::Unavailable => f.write_str("the node is starting or stopping"),
        }
    }
}

fn failed(error: impl fmt::Display) -> FaultError {
    FaultError::Failed { reason: error.to_string() }
}

/// Returns the fault if it lasts and can be cleared.
pub(crate) async fn inject(
    state: &NodeState,
    supervisor: &Mailbox<Supervisor>,
    request: FaultRequest,
) -> Result<Option<ActiveFault>, FaultError> {
    if !state.options.fault_injection {
        return Err(FaultError::Disabled);
    }
    match request {
        FaultRequest::Timed { kind, duration } => return inject_timed(state, kind, duration).map(Some),
        FaultRequest::Actor { component, fault } => inject_actor(state, supervisor, component, fault).await?,
        FaultRequest::FlipBits(file) => flip_bits(state, file).await?,
        FaultRequest::FlipState => flip_state(state).await?,
    }
    Ok(None)
}

fn inject_timed(state: &NodeState, kind: FaultKind, duration: Duration) -> Result<ActiveFault, FaultError> {
    match &kind {
        FaultKind::FsyncDelay { .. } | FaultKind::FsyncFail => drop(data_dir(state)?),
        FaultKind::PeerDrop { peer: Some(name) } | FaultKind::PeerDelay { peer: Some(name), .. } => {
            check_peer(state, name)?;
        }
        FaultKind::PeerDrop { peer: None }
        | FaultKind::PeerDelay { peer: None, .. }
        | FaultKind::LargeMessageDrop
        | FaultKind::DiskFull => {}
    }
    let injected = state.faults.inject(&state.events, kind, duration);
    injected.ok_or(FaultError::TooMany { faults_max: FAULTS_MAX })
}

fn check_peer(state: &NodeState, name: &str) -> Result<(), FaultError> {
    let status = state.replica().ok_or(FaultError::Unavailable)?.status();
    let mut peers = status.members.iter().filter(|other| other.member.id != status.node.id);
    match peers.any(|peer| peer.member.name == name) {
        true => Ok(()),
        false => Err(FaultError::NoSuchPeer { name: name.to_owned() }),
    }
}

fn data_dir(state: &NodeState) -> Result<PathBuf, FaultError> {
    let in_memory = || FaultError::Impossible { reason: "this node keeps everything in memory".into() };
    state.options.data_dir.clone().ok_or_else(in_memory)
}

async fn inject_actor(
    state: &NodeState,
    supervisor: &Mailbox<Supervisor>,
    component: String,
    fault: ActorFault,
) -> Result<(), FaultError> {
    if state.is_stopping() {
        return Err(FaultError::Unavailable);
    }
    let request = supervisor.send(InjectActorFault { component: component.clone(), fault });
    let request = request.map_err(|_| FaultError::Unavailable)?;
    match timeout(SUPERVISOR_TIMEOUT, request).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err(FaultError::NoSuchComponent { name: component }),
        Ok(Err(_)) | Err(_) => Err(FaultError::Unavailable),
    }
}

async fn flip_bits(state: &NodeState, file: DataFile) -> Result<(), FaultError> {
    let dir = data_dir(state)?;
    let replica = state.replica().ok_or(FaultError::Unavailable)?.clone();
    let flip = move || {
        if file == DataFile::RocksDb {
            // Otherwise the data may be in memory only, or a compaction may be about to delete the file.
            replica.store().wait_for_compactions(SETTLE_TIMEOUT).map_err(failed)?;
        }
        corrupt_file::flip_bits(&dir, file).map_err(failed)
    };
    let flipped = spawn_blocking(flip).await.map_err(failed)??;
    let no_file = || FaultError::Impossible { reason: format!("there is no {} file yet", file.name()) };
    state.events.push(ComponentId::Integrity, EventKind::FaultInjected, flipped.ok_or_else(no_file)?);
    Ok(())
}

async fn flip_state(state: &NodeState) -> Result<(), FaultError> {
    let replica = state.replica().ok_or(FaultError::Unavailable)?.clone();
    let flipped = spawn_blocking(move || replica.flip_state()).await;
    flipped.map_err(failed)?.map_err(failed)?;
    let detail = "the replicated state was changed on this node only";
    state.events.push(ComponentId::Integrity, EventKind::FaultInjected, detail);
    Ok(())
}
