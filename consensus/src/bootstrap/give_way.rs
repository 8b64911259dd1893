//! Runs on each member of a cluster that empty nodes have founded. It asks those who call from another cluster what they want, and
//! gives way if the members belong to them.
//!
//! Invariant: a node abandons its cluster only if, after it has stopped, neither its state nor its log has a write.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use vaultdb_kv::settings::{Origin, Setting, SettingsChange};
use vaultdb_kv::Command;

use super::decision::{decide, Step};
use super::discovery::{ask, Discovery, CALL_TIMEOUT};
use super::error::BootError;
use super::facts::Directory;
use super::options::BootOptions;
use crate::identity::Identity;
use crate::membership::newcomers::roster;
use crate::membership::standing::is_empty;
use crate::raft::log_storage::READ_BYTES_MAX;
use crate::raft_service::Running;
use crate::transport::hello::FormCall;
use crate::transport::link::Link;
use crate::{Consensus, LogPayload};

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
const INTRODUCTION_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn watch_callers(running: Arc<Running>, options: BootOptions, link: Link) {
    let Running { context, standing, .. } = &*running;
    let discovery = Discovery { options: &options, link: &link, given: &[], callers: &standing.callers };
    while !standing.current().has_withdrawn {
        tokio::select! {
            () = standing.callers.news.notified() => {}
            () = context.tick(ROUND_INTERVAL) => {}
        }
        // A member that has given way already is a sign, too.
        let is_member =
            |address: &String| context.membership().nodes().any(|(_, node)| node.addr.raft == *address);
        let former_member = context.peers.other_cluster().map(|other| other.address).filter(is_member);
        standing.callers.record(former_member.as_deref());
        if standing.callers.recent().is_empty() || !standing.may_give_way() {
            continue;
        }
        let members = roster(context).members;
        // A node that has just joined does not know its cluster yet.
        if !members.iter().any(|member| member.id == context.me.id) {
            continue;
        }
        let cluster_id = context.me.cluster_id.clone();
        let directory = Directory::Founded { cluster_id, members, has_writes: has_writes(&running) };
        let mut facts = options.facts(&context.me.instance, directory);
        facts.peers = discovery.ask_all(&facts).await;
        match decide(&facts) {
            Step::Withdraw { cluster_id } => standing.withdraw(cluster_id).await,
            Step::StartOver => {
                let callers = standing.callers.recent().join(", ");
                log::warn!("this node belongs with {callers}: it gives up its own cluster, which is unused");
                introduce_callers(&running, &link).await;
                return standing.starts_over.notify_one();
            }
            _ => {}
        }
    }
    loop {
        introduce_callers(&running, &link).await;
        context.tick(INTRODUCTION_INTERVAL).await;
    }
}

/// The older cluster cannot call a member that has a new address. So that member learns here whom to ask.
async fn introduce_callers(Running { context, standing, .. }: &Running, link: &Link) {
    let membership = context.membership();
    for caller in standing.callers.recent() {
        let look = FormCall::Look { instance: context.me.instance.clone(), addr: Some(caller) };
        let others = membership.nodes().filter(|(id, _)| **id != context.me.id);
        join_all(others.map(|(_, node)| ask(CALL_TIMEOUT, link, &node.addr.raft, look.clone()))).await;
    }
}

fn has_writes(running: &Running) -> bool {
    // The log comes first, because its entries move on into the state.
    if has_unapplied_writes(running) {
        return true;
    }
    let (store, settings) = (&running.context.store, running.context.store.settings());
    let is_set = |setting| matches!(settings.get(setting), Some((_, Origin::Operator)));
    !is_empty(&running.context)
        || !store.tokens().is_empty()
        || store.leases().count() > 0
        || store.follow().following.is_some()
        || !settings.quotas.by_prefix.is_empty()
        || Setting::ALL.into_iter().any(is_set)
}

/// Another member may have acknowledged them. In doubt, there are some.
fn has_unapplied_writes(Running { context, log, .. }: &Running) -> bool {
    let next = context.store.applied().log_id.map_or(0, |id| id.index + 1);
    let end = log.bounds().last.map_or(0, |id| id.index + 1).max(next);
    let Ok(entries) = log.read(next..end, READ_BYTES_MAX) else { return true };
    let is_write = |(_, payload): &(_, LogPayload)| match payload {
        LogPayload::Command(command) => !is_housekeeping(command.inner.bare()),
        LogPayload::Membership(_) | LogPayload::Blank => false,
    };
    entries.len() as u64 != end - next || entries.iter().any(is_write)
}

/// Whether nodes propose it by themselves, also in a cluster that nobody uses.
fn is_housekeeping(command: &Command) -> bool {
    match command {
        Command::RegisterNode { .. }
        | Command::RaiseVersion { .. }
        | Command::NoteTime { .. }
        | Command::SetEtcdAddress { .. } => true,
        Command::ChangeSettings(change) => {
            matches!(**change, SettingsChange::Announce { .. } | SettingsChange::DescribeMember { .. })
        }
        _ => false,
    }
}

/// Lets the next start remove the data of a node that has stopped to start over. If a write has come in between, they stay.
///
/// # Errors
/// If the identity cannot be written.
pub fn abandon_cluster(consensus: &Consensus) -> Result<(), BootError> {
    let running = &consensus.running;
    match &running.data_dir {
        Some(dir) if !has_writes(running) => {
            Ok(Identity { has_abandoned_data: true, ..Identity::new(&running.context.me.name) }.save(dir)?)
        }
        _ => Ok(()),
    }
}
