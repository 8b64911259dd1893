//! Lets a read of keys wait until the local store is as fresh as wanted, also on a cluster that follows another one.
//!
//! Invariant: a linearizable read sees every write that the source acknowledged before the read began, and no read takes the empty
//! state before the first copy for that of the source.

use std::sync::Arc;
use std::time::Instant;

use tokio::time::sleep_until;
use vaultdb_kv::follow::{FollowState, Source};
use vaultdb_kv::{Consistency, Freshness, ReadError, Revision};

use super::contact::Contact;
use crate::replica::Replica;

#[derive(Clone)]
pub(crate) struct Barrier {
    pub replica: Arc<dyn Replica>,
    pub contact: Arc<Contact>,
}

impl Barrier {
    /// Whether the local store can be read now.
    pub fn is_fresh(&self, wanted: &Freshness) -> bool {
        self.replica.is_fresh(wanted) && !self.needs_source(&self.replica.store().follow(), wanted)
    }

    pub async fn read_barrier(&self, wanted: Freshness, deadline: Instant) -> Result<(), ReadError> {
        self.replica.read_barrier(wanted, deadline).await?;
        self.wait_for_source(&wanted, deadline).await
    }

    /// Called once the store is fresh within this cluster: only then is it known whether the cluster follows.
    pub async fn wait_for_source(&self, wanted: &Freshness, deadline: Instant) -> Result<(), ReadError> {
        match self.needs_source(&self.replica.store().follow(), wanted) {
            // Boxed, which keeps the futures of other reads small.
            true => Box::pin(self.catch_up(deadline)).await,
            false => Ok(()),
        }
    }

    /// The error of a read that has waited in vain, if that was for the source.
    pub fn timed_out(&self) -> Option<ReadError> {
        let state = self.replica.store().follow();
        let source = &state.following.as_ref()?.source;
        self.replica.leaderless().borrow().is_zero().then(|| late(source, None))
    }

    fn needs_source(&self, state: &FollowState, wanted: &Freshness) -> bool {
        let Some(following) = &state.following else { return false };
        let is_too_stale = |allowed| {
            let staleness = self.contact.staleness(&following.source, self.replica.store().revision());
            staleness.is_none_or(|staleness| staleness > allowed)
        };
        !following.has_copy
            || wanted.consistency != Consistency::Stale
            || wanted.max_staleness.is_some_and(is_too_stale)
    }

    async fn catch_up(&self, deadline: Instant) -> Result<(), ReadError> {
        let mut applied = self.replica.subscribe_applied();
        let (question, mut answers) = self.contact.request();
        let mut needed = None;
        loop {
            let state = self.replica.store().follow();
            let Some(following) = &state.following else { return Ok(()) };
            let source = &following.source;
            state.check_readable()?;
            if following.pause.is_some() {
                let reason = format!("following {source} is {}, so the keys may be outdated", state.phase());
                return Err(ReadError::FollowingPaused { reason });
            }
            if needed.is_none() {
                let answer = answers.borrow_and_update().clone();
                let answer =
                    answer.filter(|it| it.question >= question && it.cluster_id == source.cluster_id);
                needed = answer.map(|answer| answer.revision).transpose().map_err(|problem| {
                    ReadError::SourceUnavailable {
                        reason: format!("the source cannot confirm the read: {problem}"),
                    }
                })?;
            }
            if needed.is_some_and(|needed| needed <= self.replica.store().revision()) {
                return Ok(());
            }
            tokio::select! {
                changed = applied.changed() => changed.map_err(|_| ReadError::Unavailable)?,
                Ok(()) = answers.changed(), if needed.is_none() => {}
                () = sleep_until(deadline.into()) => return Err(late(source, needed)),
            }
        }
    }
}

fn late(source: &Source, needed: Option<Revision>) -> ReadError {
    let reason = match needed {
        Some(needed) => {
            format!("this cluster did not reach revision {needed} of its source {source} in time")
        }
        None => format!("the source {source} did not confirm the read in time"),
    };
    ReadError::SourceUnavailable { reason }
}
