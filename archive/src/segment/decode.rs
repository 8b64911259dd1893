//! Decodes and verifies a segment, in constant memory.
//!
//! Invariant: changes are returned only after the checksum of their frame was verified, and they fit the name of the object.

use vaultdb_kv::{AuthorName, KeyEvent, Lease, Note, Revision, Versioned};

use super::format::{
    checksum, magic, Entry, CHECKSUM_BYTES, FRAME_BYTES_MAX, LENGTH_BYTES, NAME, UNMARKED_VERSION, VERSION,
};
use crate::error::ArchiveError;
use crate::object::Object;
use crate::store::ObjectReader;

/// The content of one frame. A revision may continue in the next one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    /// The mark of the revision after which the segment begins. Only the first frame can have it.
    pub follows: Option<u64>,
    /// The leases of keys in this frame or a later one. A lease that had ended when the segment was written is missing.
    pub leases: Vec<Lease>,
    /// The events in the order of the history, without [`KeyEvent::before`]. Each has the author and the note of its revision.
    pub events: Vec<KeyEvent>,
}

pub struct SegmentReader {
    input: ObjectReader,
    cluster_id: String,
    object: Object,
    checksum: u32,
    state: State,
    /// The author and the note of the current revision.
    attributed: (Option<AuthorName>, Option<Note>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unread,
    Begun,
    InRevision { revision: Revision, time_ms: u64 },
    Ended,
}

impl SegmentReader {
    /// Checks the format of a segment. `input` must have the segment `object` of this cluster.
    pub async fn begin(
        mut input: ObjectReader,
        cluster_id: &str,
        object: Object,
    ) -> Result<Self, ArchiveError> {
        let bytes = input.read(magic(VERSION).len()).await?;
        match bytes.get(NAME.len()).copied().filter(|found| bytes == magic(*found)) {
            Some(UNMARKED_VERSION..=VERSION) => {}
            Some(found) => {
                return Err(ArchiveError::UnknownFormat {
                    object: input.url().to_owned(),
                    found,
                    known: VERSION,
                })
            }
            None => return Err(input.damaged("it does not begin like a segment")),
        }
        let cluster_id = cluster_id.to_owned();
        Ok(Self { input, cluster_id, object, checksum: 0, state: State::Unread, attributed: (None, None) })
    }

    /// Returns the changes of the next frame, or `None` once the segment is known to be complete.
    ///
    /// # Errors
    /// Fails if the segment cannot be read or is damaged. The reader is unusable afterwards.
    pub async fn next(&mut self) -> Result<Option<Changes>, ArchiveError> {
        if self.state == State::Ended {
            let is_at_end = self.input.read(1).await?.is_empty();
            return is_at_end.then_some(None).ok_or_else(|| self.input.damaged("bytes follow its end"));
        }
        let frame = self.frame().await?;
        let mut rest = &frame[..];
        let mut changes = Changes::default();
        while !rest.is_empty() {
            let entry;
            (entry, rest) = postcard::take_from_bytes(rest)
                .map_err(|error| self.input.damaged(format!("an entry is invalid: {error}")))?;
            self.state = self.accept(entry, &mut changes).map_err(|reason| self.input.damaged(reason))?;
        }
        Ok(Some(changes))
    }

    async fn frame(&mut self) -> Result<Vec<u8>, ArchiveError> {
        let length = self.read_exactly(LENGTH_BYTES).await?;
        let bytes = length.iter().fold(0, |bytes, byte| bytes << 8 | usize::from(*byte));
        if bytes > FRAME_BYTES_MAX {
            return Err(self.input.damaged(format!("a frame has {bytes} bytes, over {FRAME_BYTES_MAX}")));
        }
        let mut entries = self.read_exactly(bytes + CHECKSUM_BYTES).await?;
        let stored = entries.split_off(bytes);
        self.checksum = checksum(self.checksum, &length, &entries);
        let is_intact = stored == self.checksum.to_be_bytes();
        is_intact.then_some(entries).ok_or_else(|| self.input.damaged("the checksum of a frame is wrong"))
    }

    async fn read_exactly(&mut self, bytes: usize) -> Result<Vec<u8>, ArchiveError> {
        let read = self.input.read(bytes).await?;
        (read.len() == bytes).then_some(read).ok_or_else(|| self.input.damaged("it is truncated"))
    }

    /// Checks that an entry may follow the earlier ones, and adds it to `changes`. Returns the state after the entry.
    fn accept(&mut self, entry: Entry, changes: &mut Changes) -> Result<State, String> {
        let (reached, reached_ms) = match self.state {
            State::InRevision { revision, time_ms } => (revision, time_ms),
            _ => self.object.beginning(),
        };
        let is_open = matches!(self.state, State::Begun | State::InRevision { .. });
        let (key, after) = match entry {
            Entry::Begin { cluster_id, .. } if cluster_id != self.cluster_id => {
                return Err(format!("it belongs to cluster {}", cluster_id.escape_debug()))
            }
            Entry::Begin { after, .. } if self.state == State::Unread && after == reached => {
                return Ok(State::Begun)
            }
            Entry::Follows { mark } if self.state == State::Begun => {
                changes.follows = Some(mark);
                return Ok(self.state);
            }
            Entry::Revision { revision, time_ms }
                if is_open
                    && (reached + 1..=self.object.revision).contains(&revision)
                    && (reached_ms..=self.object.time_ms).contains(&time_ms) =>
            {
                self.attributed = (None, None);
                return Ok(State::InRevision { revision, time_ms });
            }
            Entry::Attributed { author, note } if matches!(self.state, State::InRevision { .. }) => {
                self.attributed = (author, note);
                return Ok(self.state);
            }
            Entry::Lease { terms, grant } if is_open => {
                changes.leases.push(Lease::of_saved(terms, grant));
                return Ok(self.state);
            }
            Entry::End { revision } if is_open && revision == self.object.revision => {
                return Ok(State::Ended)
            }
            Entry::Put { key, value, created, version, lease } => {
                (key, Some(Versioned { value, revision: reached, created, version, lease }))
            }
            Entry::Delete { key } => (key, None),
            _ => return Err("its revisions or times do not match its name".into()),
        };
        let State::InRevision { revision, time_ms } = self.state else {
            return Err("a change has no revision".into());
        };
        let (author, note) = self.attributed.clone();
        changes.events.push(KeyEvent {
            key,
            revision,
            time_ms,
            before: None,
            after,
            new_lease: None,
            author,
            note,
        });
        Ok(self.state)
    }
}
