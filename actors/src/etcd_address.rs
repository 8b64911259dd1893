//! Tells the cluster where this node serves etcd clients. Needs no worker: a node whose port is off must withdraw its address.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::etcd_member::{EtcdMember, MemberEvent};
use vaultdb_kv::settings::SettingsChange;
use vaultdb_kv::{version, Command, Consistency, ReadError};

use crate::node_state::NodeState;
use crate::replica::{Ack, Batch, Replica};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(250);

pub(crate) async fn announce(state: &NodeState, address: &str) {
    let name = &state.info.name;
    let command = Command::SetEtcdAddress { name: name.clone(), address: address.to_owned() };
    let is_known = |replica: &dyn Replica| replica.etcd_address(name).unwrap_or_default() == address;
    insist(state, (command, version::UNSET), is_known).await;
}

/// For a node in etcd's place.
pub(crate) async fn announce_member(state: &NodeState, member: EtcdMember) {
    let (node, event) = (&state.info.name, MemberEvent::Started);
    let change = SettingsChange::DescribeMember { node: node.clone(), event, member: member.clone() };
    let is_known = |replica: &dyn Replica| {
        replica
            .settings()
            .etcd_member(node)
            .is_some_and(|known| *known == event.apply(known.clone(), member.clone()))
    };
    insist(state, (Command::ChangeSettings(change.into()), version::ETCD_MODE), is_known).await;
}

/// Tries for as long as the node runs: in a rolling upgrade, the cluster may lack the version that the command needs.
async fn insist(state: &NodeState, command: (Command, u32), is_known: impl Fn(&dyn Replica) -> bool) {
    while attempt(state, &command, &is_known, Instant::now() + ATTEMPT_TIMEOUT).await != Ok(true) {
        sleep(ATTEMPT_PAUSE).await;
    }
}

/// Returns whether the cluster knows it now.
async fn attempt(
    state: &NodeState,
    (command, version): &(Command, u32),
    is_known: impl Fn(&dyn Replica) -> bool,
    deadline: Instant,
) -> Result<bool, ReadError> {
    let replica = state.replica().ok_or(ReadError::Unavailable)?;
    replica.freshen(Consistency::Linearizable.into(), deadline).await?;
    if is_known(&**replica) {
        return Ok(true);
    }
    let leadership = state.replica_with_history(deadline).await?.leadership();
    if replica.status().version < *version {
        return Ok(false);
    }
    let leader = leadership.leader.as_ref().filter(|_| !leadership.is_local).map(|leader| leader.id);
    let commands = vec![command.clone().into()];
    let batch = Batch { commands, ack: Ack::Majority, leader, since: Instant::now(), deadline };
    Ok(replica.replicate(batch).await.iter().all(Result::is_ok))
}
