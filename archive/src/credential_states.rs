//! The objects with the tokens, users and roles of a cluster: one for each state that they had (ADR 39).
//!
//! Invariant: the states are numbered from 1. A number is left out exactly where a state is missing.

use crate::error::ArchiveError;
use crate::object::{Folder, Kind, Object};
use crate::store::Archive;

/// What the name of such an object tells. The state began at the revision and the time of `object`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct State {
    /// Orders the states, which revisions cannot, and clocks must not.
    pub number: u32,
    pub log_index: u64,
    pub digest: u64,
    pub object: Object,
}

impl State {
    pub fn of(object: Object) -> Option<Self> {
        let Kind::Credentials { number, log_index, digest } = object.kind else { return None };
        Some(Self { number, log_index, digest, object })
    }

    /// Whether no state is missing between the two. Two leaders may use the same number.
    pub fn follows(&self, previous: Option<&Self>) -> bool {
        self.number.saturating_sub(previous.map_or(0, |previous| previous.number)) <= 1
    }

    pub fn is_named_before(&self, full: &Object) -> bool {
        (self.object.revision, self.object.time_ms) <= (full.revision, full.time_ms)
    }
}

/// Oldest first.
pub(crate) async fn list_states(archive: &Archive, cluster_id: &str) -> Result<Vec<State>, ArchiveError> {
    let objects = archive.list(cluster_id, Folder::Credentials, 0).await?;
    let mut states = Vec::from_iter(objects.into_iter().filter_map(State::of));
    states.sort_unstable();
    Ok(states)
}
