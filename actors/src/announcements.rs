//! Tells the cluster with which values of its settings this node was started, and where it serves etcd clients.
//!
//! This needs no worker: a node whose port is off must withdraw its address.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::etcd_member::{EtcdMember, MemberEvent};
use vaultdb_kv::settings::{Origin, Setting, Settings, SettingsChange};
use vaultdb_kv::{version, Backoff, Command, Consistency};
use vaultdb_storage::StateMachine;

use crate::node_state::NodeState;
use crate::replica::{Ack, Batch, Replica};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(250);
/// The pauses between two checks. A change is most likely right after the start.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Runs for as long as the node does: the cluster version may rise later, and the flags may agree once a member is removed.
pub(crate) async fn announce_flags(state: &NodeState) {
    let mut pauses = PAUSES;
    loop {
        // After a failure, the next check comes to the same conclusion.
        update_flags(state, Instant::now() + ATTEMPT_TIMEOUT).await;
        sleep(pauses.next_pause()).await;
    }
}

async fn update_flags(state: &NodeState, deadline: Instant) -> Option<()> {
    let replica = state.replica()?;
    needed_change(state, &**replica)?;
    // This node may lag behind, and know neither its last announcement nor all members.
    replica.read_barrier(Consistency::Linearizable.into(), deadline).await.ok()?;
    let (before, change) = (replica.store().settings(), needed_change(state, &**replica)?);
    replicate(&**replica, Command::ChangeSettings(change.into()), deadline).await?;
    warn_of_removed_flags(state, &before);
    Some(())
}

/// `None` if it would have no effect. So a cluster without flags and archive writes nothing to its log.
fn needed_change(state: &NodeState, replica: &dyn Replica) -> Option<SettingsChange> {
    let (status, node, settings) = (replica.status(), state.info.name.clone(), replica.store().settings());
    let members: Vec<String> = status.members.into_iter().map(|status| status.member.name).collect();
    if !members.contains(&node) {
        return None;
    }
    let change = SettingsChange::Announce { node, flags: state.options.settings.flags.clone(), members };
    let mut changed = Settings::clone(&settings);
    changed.apply(&change);
    // At an earlier cluster version, a new archive would count as begun, and so as vanished. The node's own flag counts meanwhile.
    let must_wait = status.version < version::ARCHIVE_STATE
        && changed.archive().is_some_and(|archive| Some(archive) != settings.archive());
    (changed != *settings && !must_wait).then_some(change)
}

/// An operator may expect that removing a flag turns its setting off.
fn warn_of_removed_flags(state: &NodeState, before: &Settings) {
    for setting in
        Setting::ALL.into_iter().filter(|setting| !state.options.settings.flags.contains_key(setting))
    {
        if let (Some(_), Some((value, Origin::Flag))) =
            (before.flag_of(&state.info.name, setting), before.get(setting))
        {
            let (name, value) = (setting.name(), value.brief());
            log::warn!(
                "this node was started without {name}, but the cluster keeps the value {value}: \
                 change it with `vaultdb config set {name}` or `vaultdb config reset {name}`"
            );
        }
    }
}

pub(crate) async fn announce_address(state: &NodeState, address: &str) {
    let name = &state.info.name;
    let command = Command::SetEtcdAddress { name: name.clone(), address: address.to_owned() };
    let is_known = |store: &StateMachine| store.etcd_address(name).unwrap_or_default() == address;
    insist(state, command, is_known).await;
}

/// For a node in etcd mode.
pub(crate) async fn announce_member(state: &NodeState, member: EtcdMember) {
    let (node, event) = (&state.info.name, MemberEvent::Started);
    let change = SettingsChange::DescribeMember { node: node.clone(), event, member: member.clone() };
    let is_known = |store: &StateMachine| {
        store
            .settings()
            .etcd_member(node)
            .is_some_and(|known| *known == event.apply(known.clone(), member.clone()))
    };
    insist(state, Command::ChangeSettings(change.into()), is_known).await;
}

/// Tries for as long as the node runs.
async fn insist(state: &NodeState, command: Command, is_known: impl Fn(&StateMachine) -> bool) {
    let attempt = async |deadline| {
        let replica = state.replica()?;
        replica.read_barrier(Consistency::Linearizable.into(), deadline).await.ok()?;
        if is_known(replica.store()) {
            return Some(());
        }
        replicate(&**replica, command.clone(), deadline).await
    };
    while attempt(Instant::now() + ATTEMPT_TIMEOUT).await.is_none() {
        sleep(ATTEMPT_PAUSE).await;
    }
}

/// Returns `None` unless the command is known to be committed.
async fn replicate(replica: &dyn Replica, command: Command, deadline: Instant) -> Option<()> {
    let leadership = replica.leadership();
    let leader = leadership.leader.as_ref().filter(|_| !leadership.is_local).map(|leader| leader.id);
    let commands = vec![command.into()];
    let batch = Batch { commands, ack: Ack::Majority, leader, since: Instant::now(), deadline };
    replica.replicate(batch).await.pop()?.ok().map(drop)
}
