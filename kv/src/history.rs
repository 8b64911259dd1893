//! What the history of the keys tells: events, and differences between two revisions.

use crate::attribution::{Attribution, Note};
use crate::author::AuthorName;
use crate::error::Refusal;
use crate::key::{Key, Revision, Versioned};
use crate::lease::LeaseTerms;

/// The approximate size of an event besides its key and values, in memory and in a response.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// One change of one key. A revision changes each key at most once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    pub key: Key,
    pub revision: Revision,
    /// The Unix time by the leader's clock. It is lower than that of an earlier revision only if that clock was set back.
    pub time_ms: u64,
    /// This is `None` if the key did not exist, or the reader did not ask for it. At the compaction revision, it may have been removed.
    pub before: Option<Versioned>,
    /// This is `None` if the key was deleted.
    pub after: Option<Versioned>,
    /// The terms of the key's lease, if that is implicit and this is its first key. The next write of the key may end the lease, and
    /// a restore of this revision still needs them.
    pub new_lease: Option<Box<LeaseTerms>>,
    /// A store gives the author and the note only to the first event of a revision.
    pub author: Option<AuthorName>,
    pub note: Option<Note>,
}

impl KeyEvent {
    /// Returns its approximate size in memory.
    pub fn bytes(&self) -> usize {
        let values = self.before.iter().chain(&self.after).map(|version| version.value.len());
        let lease = self.new_lease.as_deref().map_or(0, LeaseTerms::bytes);
        let note = self.note.as_ref().map_or(0, |note| note.as_str().len());
        EVENT_OVERHEAD_BYTES + self.key.as_bytes().len() + values.sum::<usize>() + lease + note
    }

    pub fn attribution(&self) -> Attribution {
        Attribution { time_ms: self.time_ms, author: self.author.clone(), note: self.note.clone() }
    }
}

/// What a reader wants of the events of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    None,
    Event,
    /// The reader also wants [`KeyEvent::before`], which costs a lookup.
    EventAndBefore,
}

/// The events of consecutive, whole revisions, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvents {
    pub events: Vec<KeyEvent>,
    /// The first revision that was not read.
    pub next: Revision,
}

/// A key that has different values at two revisions, or a lease at only one. `None` means that it does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    pub key: Key,
    pub before: Option<Versioned>,
    pub after: Option<Versioned>,
}

/// The part of the history that can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HistorySpan {
    /// The compaction revision, or 0 before the first compaction. The state at this revision and its events can still be read.
    pub oldest: Revision,
    pub current: Revision,
}

impl HistorySpan {
    /// Checks that the state at `revision` can be read.
    ///
    /// # Errors
    /// [`Refusal::Compacted`], [`Refusal::FutureRevision`].
    pub fn check(self, revision: Revision) -> Result<(), Refusal> {
        let Self { oldest, current } = self;
        if revision < oldest {
            Err(Refusal::Compacted { oldest })
        } else if revision > current {
            Err(Refusal::FutureRevision { current })
        } else {
            Ok(())
        }
    }
}
