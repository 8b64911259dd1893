//! Asks those who call a lone founder what they want of it, and gives way if the node belongs to them.
//!
//! Invariant: a node abandons its cluster only if, after it has stopped, that cluster has no write and no other member.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_kv::settings::{Origin, Setting};

use super::decision::{decide, Step};
use super::error::BootError;
use super::facts::Directory;
use super::inquiry::Inquiry;
use super::options::BootOptions;
use crate::context::Context;
use crate::identity::Identity;
use crate::membership::standing::is_empty;
use crate::raft_service::Running;
use crate::transport::link::Link;
use crate::Consensus;

const ROUND_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn watch_callers(running: Arc<Running>, options: BootOptions, link: Link) {
    let (standing, me) = (&running.standing, &running.context.me);
    let inquiry = Inquiry { options: &options, link: &link, given: &[], callers: &standing.callers };
    while !standing.current().has_withdrawn {
        match standing.callers.recent().is_empty() {
            true => standing.callers.news.notified().await,
            false => sleep(ROUND_INTERVAL).await,
        }
        if !standing.is_lone_founder() {
            continue;
        }
        let mut facts =
            options.facts(&me.instance, Directory::LoneFounder { has_writes: has_writes(&running.context) });
        facts.peers = inquiry.ask_all(&facts).await;
        match decide(&facts) {
            Step::Withdraw { cluster_id } => standing.withdraw(cluster_id).await,
            Step::StartOver => {
                let callers = standing.callers.recent().join(", ");
                log::warn!(
                    "this node belongs with {callers}: it gives up the unused cluster that it has founded"
                );
                return standing.starts_over.notify_one();
            }
            _ => {}
        }
    }
}

fn has_writes(context: &Context) -> bool {
    let (store, settings) = (&context.store, context.store.settings());
    let is_set = |setting| matches!(settings.get(setting), Some((_, Origin::Operator)));
    !is_empty(context)
        || !store.tokens().is_empty()
        || store.leases().count() > 0
        || store.follow().following.is_some()
        || Setting::ALL.into_iter().any(is_set)
}

/// Lets the next start remove the data of a lone founder that has stopped. If a write has come in between, they stay.
///
/// # Errors
/// If the identity cannot be written.
pub fn abandon_cluster(consensus: &Consensus) -> Result<(), BootError> {
    let (running, status) = (&consensus.running, consensus.status());
    let is_unused = running.standing.is_lone_founder()
        && status.applied == status.last_log
        && !has_writes(&running.context);
    if let Some(dir) = running.data_dir.as_deref().filter(|_| is_unused) {
        Identity { has_abandoned_data: true, ..Identity::new(&status.node.name) }.save(dir)?;
    }
    Ok(())
}
