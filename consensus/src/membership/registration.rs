//! Allots node ids by registering names in the replicated state.
//!
//! Invariants: no id is allotted before each founder of the cluster is registered under its own, and an id is never used
//! again after its node was removed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use vaultdb_kv::{AdminError, ApplyResult, Command, MemberAddr, NodeId, Revision};

use crate::api::ProposeError;
use crate::context::Context;
use crate::identity::InitialVoter;
use crate::leader_call::NotDone;
use crate::log_entry::SharedCommand;
use crate::options::Autopilot;
use crate::raft::type_config::Membership;
use crate::read_index::confirmation::ReadIndex;
use crate::split_brain::watch::StandingWatch;
use crate::transport::message::ReadOnlyOption;
use crate::write::propose::Proposer;

const REGISTER_MS_MAX: u64 = 2_000;

/// What all changes of the membership share.
pub struct MembershipChanges {
    pub context: Arc<Context>,
    pub rules: Autopilot,
    /// Held during each change: only one runs at a time.
    pub lock: Mutex<()>,
    pub proposer: Arc<Proposer>,
    pub read_index: Arc<ReadIndex>,
    /// The nodes that formed the cluster together; empty if one node created it or this node joined it.
    pub founders: Vec<InitialVoter>,
    pub standing: Arc<StandingWatch>,
}

impl MembershipChanges {
    /// Returns the id that the cluster allots to the node, and the revision of the registration.
    pub async fn register(
        &self,
        name: &str,
        instance: Option<String>,
        addr: MemberAddr,
    ) -> Result<(NodeId, Revision), NotDone> {
        assert!(self.lock.try_lock().is_err(), "a node id is allotted outside a change of the membership");
        let command = Command::RegisterNode { name: name.to_owned(), instance, addr };
        let deadline = Instant::now() + Duration::from_millis(REGISTER_MS_MAX);
        let command = SharedCommand::new(Arc::new(command));
        match self.proposer.propose(std::iter::once(command), deadline).await.pop() {
            Some(Ok(committed)) => match committed.applied.result {
                ApplyResult::NodeRegistered { id } => Ok((id, committed.applied.revision)),
                other => Err(AdminError::Unknown {
                    reason: format!("unexpected result of a registration: {other:?}"),
                }
                .into()),
            },
            Some(Err(ProposeError::Stopping)) => Err(AdminError::Unavailable.into()),
            // Registering twice is harmless, so even an unknown outcome may be retried.
            Some(Err(_)) | None => Err(NotDone::Retry),
        }
    }

    /// If the id that is registered for a name is not a member, it was removed or never joined, and must not be used again.
    /// This registers an instance that no node has, so that the next request gets a new id.
    pub async fn retire_id(&self, membership: &Membership, name: &str) -> Result<(), NotDone> {
        match self.context.store.registered(name) {
            Some((id, ..)) if membership.get_node(&id).is_none() => {
                let nobody = Some(format!("none: {id} was removed"));
                self.register(name, nobody, MemberAddr::default()).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Registers the founders that are not registered yet. Only on the leader, under the lock.
    pub async fn register_founders(&self) -> Result<(), NotDone> {
        // The registrations of earlier leaders must be applied, or a founder that was replaced would get yet another id.
        let index =
            self.read_index.get_as_leader(ReadOnlyOption::Quorum).await.map_err(|_| NotDone::Retry)?;
        if self.context.applied.clone().wait_for(|applied| *applied >= index).await.is_err() {
            return Err(AdminError::Unavailable.into());
        }
        // For a node that joined, this changes nothing: it was registered after the founders.
        let founders = self.context.me.founders_or_self(&self.founders);
        for InitialVoter { id, name, instance, addr } in founders {
            let registered = self.context.store.registered(&name);
            // A later id belongs to a node that replaced the founder.
            if registered.is_some_and(|(known, _, _)| known > id || !self.founders.is_empty()) {
                continue;
            }
            let (registered, _) = self.register(&name, Some(instance), addr).await?;
            if registered != id {
                let reason = format!("\"{name}\" is node {id}, but its name is registered as {registered}");
                return Err(AdminError::Conflict { reason }.into());
            }
        }
        Ok(())
    }

    /// Registers the founders of a new cluster as soon as it has a leader.
    pub async fn register_founders_early(self: Arc<Self>) {
        let store = &self.context.store;
        let mut leadership = self.context.leadership.subscribe();
        while self.founders.iter().any(|founder| store.registered(&founder.name).is_none()) {
            if leadership.borrow_and_update().is_local {
                let _lock = self.lock.lock().await;
                match self.register_founders().await {
                    Ok(()) => return,
                    Err(NotDone::Retry) => {}
                    Err(NotDone::Failed(e)) => return log::warn!("cannot register the initial members: {e}"),
                }
            }
            // A follower gets the registrations from the leader. It checks again when leadership changes.
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }
}
