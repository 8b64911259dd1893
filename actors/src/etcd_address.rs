//! Tells the cluster where this node serves etcd clients. Needs no worker: a node whose port is off must withdraw its address.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::{Command, Consistency, ReadError};

use crate::node_state::NodeState;
use crate::replica::{Ack, Batch};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(250);

/// Tries for as long as the node runs: in a rolling upgrade, the cluster takes no address before all members are upgraded.
pub(crate) async fn announce(state: &NodeState, address: &str) {
    while attempt(state, address, Instant::now() + ATTEMPT_TIMEOUT).await != Ok(true) {
        sleep(ATTEMPT_PAUSE).await;
    }
}

/// Returns whether the cluster has the address now.
async fn attempt(state: &NodeState, address: &str, deadline: Instant) -> Result<bool, ReadError> {
    let replica = state.replica().ok_or(ReadError::Unavailable)?;
    replica.freshen(Consistency::Linearizable.into(), deadline).await?;
    if replica.etcd_address(&state.info.name).unwrap_or_default() == address {
        return Ok(true);
    }
    let leadership = state.replica_with_history(deadline).await?.leadership();
    let leader = leadership.leader.as_ref().filter(|_| !leadership.is_local).map(|leader| leader.id);
    let command = Command::SetEtcdAddress { name: state.info.name.clone(), address: address.to_owned() };
    let batch =
        Batch { commands: vec![command.into()], ack: Ack::Majority, leader, since: Instant::now(), deadline };
    Ok(replica.replicate(batch).await.iter().all(Result::is_ok))
}
