//! The commands of a following cluster, and their outcomes.
//!
//! Invariant: a command names the state that it expects, so a repeated or late one changes no key.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::key_change::{decode_changes, KeyChange};
use super::source::{decode_source, Source};
use super::state::{CopyProgress, StagingKind};
use super::taken::{CredentialChange, CredentialReport, CREDENTIAL_CHANGES_MAX};
use crate::decode;
use crate::error::Refusal;
use crate::key::Revision;
use crate::lease::{LeaseId, Ttl};
use crate::limits::{HALT_REASON_BYTES_MAX, LEASE_UPDATES_MAX};

/// With the TTL that it was granted, or `None` if it has ended.
pub type SourceLease = (LeaseId, Option<Ttl>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowCommand {
    /// The expected [`FollowState::epoch`](super::FollowState::epoch).
    pub epoch: u64,
    pub step: FollowStep,
}

/// `after` is the expected revision of the store, and `sequence` the expected
/// [`FollowState::sequence`](super::FollowState::sequence). Lists of changes must [fit](super::fitting_changes).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowStep {
    /// Begins to follow, which ends the cluster's own leases. Or resumes, with new URLs and credentials.
    Start {
        #[serde(deserialize_with = "decode_source")]
        source: Source,
        /// Read from the source after this store's revision.
        source_revision: Revision,
    },
    /// Empties the staging area for a copy at `revision`, or for the events of `revision`.
    BeginStaging { sequence: u64, after: Revision, revision: Revision, kind: StagingKind },
    Stage {
        sequence: u64,
        #[serde(deserialize_with = "decode_changes")]
        changes: Vec<KeyChange>,
        /// With this part: see [`Staging::progress`](super::Staging::progress).
        progress: CopyProgress,
    },
    /// Makes all that is staged visible at once.
    Commit { sequence: u64 },
    /// All events of the revisions up to `until`, in order. Discards what is staged.
    Apply {
        after: Revision,
        until: Revision,
        #[serde(deserialize_with = "decode_changes")]
        changes: Vec<KeyChange>,
    },
    /// A lease that has ended is kept while it has keys. A lease that a key names counts as ended until it is set.
    SetLeases(#[serde(deserialize_with = "decode::list::<LEASE_UPDATES_MAX, _, _>")] Vec<SourceLease>),
    /// Create it with [`FollowStep::halt`].
    Halt {
        #[serde(deserialize_with = "decode_reason")]
        reason: String,
    },
    /// Takes writes from the next revision on.
    Promote { after: Revision },
    /// Also while halted or stopped. Skips to `revision`, which counts as compacted.
    ForcePromote { revision: Revision },
    /// Before the first copy is complete, the cluster takes writes again. Later it stays read-only.
    Stop,
    /// Create it with [`FollowStep::note_problem`]. An empty text clears the problem.
    NoteProblem {
        #[serde(deserialize_with = "decode_reason")]
        reason: String,
    },
    /// Adds the next events of the source to a staged copy, which then has all of them up to `until`. Later ones are the first part of
    /// a revision.
    Amend {
        sequence: u64,
        until: Revision,
        #[serde(deserialize_with = "decode_changes")]
        changes: Vec<KeyChange>,
    },
    /// Like `Start`. The cluster also takes the credentials of the source, until it is promoted.
    StartWithCredentials {
        #[serde(deserialize_with = "decode_source")]
        source: Source,
        source_revision: Revision,
        /// See [`TakenCredentials::has_passwords`](super::TakenCredentials::has_passwords).
        has_passwords: bool,
    },
    TakeCredentials {
        /// The expected [`TakenCredentials::sequence`](super::TakenCredentials::sequence).
        sequence: u64,
        #[serde(deserialize_with = "decode::list::<CREDENTIAL_CHANGES_MAX, _, _>")]
        changes: Vec<CredentialChange>,
        /// `None` keeps the last one.
        report: Option<CredentialReport>,
    },
}

impl FollowStep {
    /// Shortens a reason that is too long.
    pub fn halt(reason: &str) -> Self {
        FollowStep::Halt { reason: shortened(reason) }
    }

    /// Shortens a problem that is too long.
    pub fn note_problem(problem: Option<&str>) -> Self {
        FollowStep::NoteProblem { reason: shortened(problem.unwrap_or_default()) }
    }

    pub fn is_start(&self) -> bool {
        matches!(self, FollowStep::Start { .. } | FollowStep::StartWithCredentials { .. })
    }

    pub fn grows(&self) -> bool {
        match self {
            FollowStep::Stage { .. } | FollowStep::Amend { .. } | FollowStep::Commit { .. } => true,
            FollowStep::Apply { changes, .. } => changes.iter().any(|change| change.put.is_some()),
            FollowStep::SetLeases(leases) => leases.iter().any(|(_, ttl)| ttl.is_some()),
            FollowStep::Start { .. }
            | FollowStep::StartWithCredentials { .. }
            | FollowStep::TakeCredentials { .. }
            | FollowStep::BeginStaging { .. }
            | FollowStep::Halt { .. }
            | FollowStep::Promote { .. }
            | FollowStep::ForcePromote { .. }
            | FollowStep::NoteProblem { .. }
            | FollowStep::Stop => false,
        }
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            FollowStep::Start { source, .. } | FollowStep::StartWithCredentials { source, .. } => {
                source.payload_bytes()
            }
            FollowStep::TakeCredentials { changes, .. } => {
                changes.iter().map(CredentialChange::payload_bytes).sum()
            }
            FollowStep::Stage { changes, .. }
            | FollowStep::Amend { changes, .. }
            | FollowStep::Apply { changes, .. } => changes.iter().map(KeyChange::bytes).sum(),
            FollowStep::SetLeases(leases) => size_of_val(&leases[..]),
            FollowStep::Halt { reason } | FollowStep::NoteProblem { reason } => reason.len(),
            FollowStep::BeginStaging { .. }
            | FollowStep::Commit { .. }
            | FollowStep::Promote { .. }
            | FollowStep::ForcePromote { .. }
            | FollowStep::Stop => size_of::<u64>(),
        }
    }
}

fn shortened(reason: &str) -> String {
    let end = (0..=HALT_REASON_BYTES_MAX).rfind(|end| reason.is_char_boundary(*end));
    reason[..end.unwrap_or_default()].to_owned()
}

fn decode_reason<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let reason = String::deserialize(deserializer)?;
    match reason.len() <= HALT_REASON_BYTES_MAX {
        true => Ok(reason),
        false => Err(D::Error::custom(format_args!("more than {HALT_REASON_BYTES_MAX} bytes"))),
    }
}

/// Nothing was changed, unless a variant says otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowOutcome {
    Done,
    /// The command expected another epoch, sequence number, revision or phase. An earlier attempt may have succeeded.
    Stale,
    HasKeys,
    SourceBehind,
    OtherSource,
    NotCopied,
    /// An event of this revision does not continue its key's record, or the revision changes a key twice. The revisions before it
    /// were applied.
    Diverged {
        revision: Revision,
    },
    TooManyLeases,
    /// Revisions or keys are out of order or beyond their limits.
    Invalid,
    /// A forced promotion has succeeded. `after` is the last revision that came from the source.
    Forced {
        after: Revision,
    },
}

impl fmt::Display for FollowOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FollowOutcome::Done | FollowOutcome::Forced { .. } => f.write_str("done"),
            FollowOutcome::Stale => f.write_str("the state of following has changed meanwhile: try again"),
            FollowOutcome::HasKeys => f.write_str("this cluster has keys: only an empty cluster can follow another"),
            FollowOutcome::SourceBehind => f.write_str(
                "this cluster has used revisions that the source has not passed: follow it with a new cluster",
            ),
            FollowOutcome::OtherSource => {
                f.write_str("this cluster has the keys of another source: follow this one with a new cluster")
            }
            FollowOutcome::NotCopied => Refusal::NotCopied.fmt(f),
            FollowOutcome::Diverged { revision } => {
                write!(f, "revision {revision} of the source does not continue the keys of this cluster")
            }
            FollowOutcome::TooManyLeases => Refusal::TooManyLeases.fmt(f),
            FollowOutcome::Invalid => f.write_str("the revisions or keys of the source are out of order or too large"),
        }
    }
}
