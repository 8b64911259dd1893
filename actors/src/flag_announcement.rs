//! Tells the cluster with which values of its settings this node was started.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::settings::{Origin, Setting, Settings, SettingsChange};
use vaultdb_kv::{version, Backoff, Command, Consistency};

use crate::node_state::NodeState;
use crate::replica::{Ack, Batch, Replica};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pauses between two checks. A change is most likely right after the start.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Runs for as long as the node does: the cluster version may rise later, and the flags may agree once a member is removed.
pub(crate) async fn announce(state: &NodeState) {
    let mut pauses = PAUSES;
    loop {
        // After a failure, the next check comes to the same conclusion.
        attempt(state, Instant::now() + ATTEMPT_TIMEOUT).await;
        sleep(pauses.next_pause()).await;
    }
}

async fn attempt(state: &NodeState, deadline: Instant) -> Option<()> {
    let replica = state.replica()?;
    needed_change(state, &**replica)?;
    // This node may lag behind, and know neither its last announcement nor all members.
    replica.freshen(Consistency::Linearizable.into(), deadline).await.ok()?;
    let (before, change) = (replica.settings(), needed_change(state, &**replica)?);
    let leadership = replica.leadership();
    let leader = leadership.leader.as_ref().filter(|_| !leadership.is_local).map(|leader| leader.id);
    let commands = vec![Command::ChangeSettings(change.into()).into()];
    let batch = Batch { commands, ack: Ack::Majority, leader, since: Instant::now(), deadline };
    replica.replicate(batch).await.pop()?.ok()?;
    warn_of_removed_flags(state, &before);
    Some(())
}

/// `None` if it would have no effect. So a cluster without flags and archive writes nothing to its log.
fn needed_change(state: &NodeState, replica: &dyn Replica) -> Option<SettingsChange> {
    let (status, node, settings) = (replica.status(), state.info.name.clone(), replica.settings());
    let members: Vec<String> = status.members.into_iter().map(|status| status.member.name).collect();
    if status.version < version::SETTINGS || !members.contains(&node) {
        return None;
    }
    let change = SettingsChange::Announce { node, flags: state.options.settings.flags.clone(), members };
    let mut changed = Settings::clone(&settings);
    changed.apply(&change);
    (changed != *settings).then_some(change)
}

/// Until release 0.4.0, that was the way to turn a setting off.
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
