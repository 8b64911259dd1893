//! Whether a cluster follows another one, and how far it has come. Its position is the revision of its store.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::key_change::KeyChange;
use super::source::Source;
use super::taken::TakenCredentials;
use crate::error::Refusal;
use crate::key::{Key, Revision};

/// Does not change while small revisions are applied. The numbers outlive a promotion.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FollowState {
    /// Rises with each start, halt, stop and promotion.
    pub epoch: u64,
    /// Rises with each change of the staging area.
    pub sequence: u64,
    /// The revision of the last copy, or 0. The state at it is known, but not its events.
    pub copied_at: Revision,
    /// The records of all copies so far. It numbers them in the store.
    pub copied_records: u64,
    /// `None` in a cluster that takes writes.
    #[serde(serialize_with = "encode_following", deserialize_with = "decode_following")]
    pub following: Option<Following>,
}

/// The first two variants are encoded like an `Option`, which is what release 0.4.0 reads and writes.
#[derive(Serialize, Deserialize)]
enum Encoded<F> {
    None,
    Plain(F),
    WithCredentials(F, Arc<TakenCredentials>),
}

fn encode_following<S: Serializer>(following: &Option<Following>, serializer: S) -> Result<S::Ok, S::Error> {
    let encoded = following.as_ref().map_or(Encoded::None, |following| match following.taken.clone() {
        None => Encoded::Plain(following),
        Some(taken) => Encoded::WithCredentials(following, taken),
    });
    encoded.serialize(serializer)
}

fn decode_following<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Following>, D::Error> {
    Ok(match Encoded::deserialize(deserializer)? {
        Encoded::None => None,
        Encoded::Plain(following) => Some(following),
        Encoded::WithCredentials(following, taken) => Some(Following { taken: Some(taken), ..following }),
    })
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Following {
    pub source: Source,
    /// Whether the first copy is complete.
    pub has_copy: bool,
    /// Only a start ends it.
    pub pause: Option<Pause>,
    pub staging: Option<Staging>,
    /// What keeps the leader from going on, although it still tries. A start, a halt and a stop clear it.
    pub problem: Option<String>,
    /// If the cluster takes the credentials of the source. [`FollowState`] encodes it.
    #[serde(skip)]
    pub taken: Option<Arc<TakenCredentials>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pause {
    Halted {
        reason: String,
    },
    /// By an operator. The source has no credentials any more.
    Stopped,
}

/// What is in the staging area. No read sees it before the commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staging {
    pub kind: StagingKind,
    /// That of the store after the commit.
    pub revision: Revision,
    pub parts: u64,
    pub changes: u64,
    /// Of the changes. The commit needs as much free disk space again.
    pub bytes: u64,
    /// The memory that the keys with a lease will take.
    pub leased_bytes: u64,
    /// Where a copy resumes. For a revision it is empty, or says that all keys ascend: see [`CopyProgress::after_ascending`].
    pub progress: CopyProgress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StagingKind {
    /// The differences between this store and the source, in ascending order of the keys.
    Copy { source_keys: u64 },
    /// The events of one revision, in the source's order.
    Revision,
    /// A copy during which the source has changed. The last event of a key replaces what was staged for it, earlier or later.
    AmendedCopy { source_keys: u64, amended: Amended },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amended {
    /// The latest revision of which any event is staged.
    pub latest: Revision,
    /// The [`fingerprint`](super::fingerprint) of the last event of [`Staging::revision`], if that has any.
    pub last_event: Option<u32>,
}

impl Staging {
    /// While [`Staging::revision`] is below it, only a part of a revision is staged, so nothing can be committed.
    pub fn needed_revision(&self) -> Revision {
        match self.kind {
            StagingKind::AmendedCopy { amended, .. } => amended.latest,
            StagingKind::Copy { .. } | StagingKind::Revision => self.revision,
        }
    }
}

impl StagingKind {
    /// Those that the source had when the copy began. `None` for a revision.
    pub fn source_keys(self) -> Option<u64> {
        match self {
            StagingKind::Copy { source_keys } | StagingKind::AmendedCopy { source_keys, .. } => {
                Some(source_keys)
            }
            StagingKind::Revision => None,
        }
    }

    /// See [`Amended::last_event`].
    pub fn last_event(self) -> Option<u32> {
        match self {
            StagingKind::AmendedCopy { amended, .. } => amended.last_event,
            StagingKind::Copy { .. } | StagingKind::Revision => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyProgress {
    /// All differences up to this key are staged.
    pub last_key: Option<Key>,
    /// The keys of the source up to there, staged or not.
    pub keys: u64,
}

impl CopyProgress {
    /// The progress of a staged revision with these further changes, or `None` unless their keys go on ascending.
    ///
    /// Either all parts of a revision carry it or none. Release 0.4.0 ignores it and sends none.
    pub fn after_ascending(&self, changes: &[KeyChange]) -> Option<Self> {
        let keys = self.last_key.iter().chain(changes.iter().map(|change| &change.key));
        let last_key = keys.clone().next_back().cloned();
        keys.is_sorted_by(|a, b| a < b).then(|| Self { last_key, keys: self.keys + changes.len() as u64 })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    #[default]
    None,
    /// The first copy, or a later one.
    Copying,
    Following,
    Halted,
    Stopped,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Phase::None => "none",
            Phase::Copying => "copying",
            Phase::Following => "following",
            Phase::Halted => "halted",
            Phase::Stopped => "stopped",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FollowState {
    pub fn phase(&self) -> Phase {
        match &self.following {
            None => Phase::None,
            Some(Following { pause: Some(Pause::Halted { .. }), .. }) => Phase::Halted,
            Some(Following { pause: Some(Pause::Stopped), .. }) => Phase::Stopped,
            Some(Following { has_copy: false, .. }) => Phase::Copying,
            Some(Following { staging: Some(staging), .. }) if staging.kind != StagingKind::Revision => {
                Phase::Copying
            }
            Some(Following { .. }) => Phase::Following,
        }
    }

    pub fn staging(&self) -> Option<&Staging> {
        self.following.as_ref()?.staging.as_ref()
    }

    pub fn taken(&self) -> Option<&Arc<TakenCredentials>> {
        self.following.as_ref()?.taken.as_ref()
    }

    /// Whether the keys are those of the source, or the cluster's own.
    ///
    /// # Errors
    /// [`Refusal::NotCopied`].
    pub fn check_readable(&self) -> Result<(), Refusal> {
        match self.following {
            Some(Following { has_copy: false, .. }) => Err(Refusal::NotCopied),
            Some(_) | None => Ok(()),
        }
    }

    /// [`Refusal::Following`] with the address of the source; `None` if the cluster takes writes.
    pub fn write_refusal(&self) -> Option<String> {
        self.following.as_ref().map(|Following { source, pause, .. }| match pause {
            None => format!("this cluster follows {source} and takes no writes: write there, or promote it"),
            Some(_) => format!(
                "this cluster is a read-only copy of {source}: write there, or run `vaultdb follow promote --force`"
            ),
        })
    }
}
