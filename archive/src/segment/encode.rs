//! Encodes a segment in pieces, in constant memory.

use std::mem::take;

use bytes::Bytes;
use vaultdb_kv::{version, KeyEvent, Lease, Revision, Versioned};

use super::format::{checksum, magic, Entry, FRAME_BYTES, UNATTRIBUTED_VERSION, UNMARKED_VERSION, VERSION};

#[derive(Debug)]
pub struct SegmentEncoder {
    /// Of the frame that is being filled.
    entries: Vec<u8>,
    /// What was not taken yet.
    output: Vec<Bytes>,
    checksum: u32,
    /// Of the latest change.
    revision: Revision,
    framed_bytes: usize,
    cluster_version: u32,
}

impl SegmentEncoder {
    /// Begins the changes after a revision. `mark` is `None` if that revision is compacted.
    pub fn begin(cluster_id: &str, after: Revision, mark: Option<u64>, cluster_version: u32) -> Self {
        let format = match mark {
            _ if cluster_version >= version::ATTRIBUTION => VERSION,
            Some(_) => UNATTRIBUTED_VERSION,
            None => UNMARKED_VERSION,
        };
        let output = vec![magic(format).into()];
        let mut encoder = Self {
            entries: Vec::new(),
            output,
            checksum: 0,
            revision: after,
            framed_bytes: 0,
            cluster_version,
        };
        encoder.push(&Entry::Begin { cluster_id: cluster_id.to_owned(), after });
        if let Some(mark) = mark {
            encoder.push(&Entry::Follows { mark });
        }
        encoder
    }

    /// Comes before the first change that attaches a key to it.
    pub fn lease(&mut self, lease: Lease) {
        self.push(&Entry::Lease { grant: lease.saved_grant(self.cluster_version), terms: lease.terms });
    }

    /// The next change, in the order of the history.
    pub fn change(&mut self, KeyEvent { key, revision, time_ms, after, author, note, .. }: KeyEvent) {
        if revision != self.revision {
            self.revision = revision;
            self.push(&Entry::Revision { revision, time_ms });
            if self.cluster_version >= version::ATTRIBUTION && (author.is_some() || note.is_some()) {
                self.push(&Entry::Attributed { author, note });
            }
        }
        self.push(&match after {
            Some(Versioned { value, created, version, lease, .. }) => {
                Entry::Put { key, value, created, version, lease }
            }
            None => Entry::Delete { key },
        });
    }

    /// About the size of the segment so far.
    pub fn bytes(&self) -> usize {
        self.framed_bytes + self.entries.len()
    }

    /// The next bytes of the segment, as far as they are complete.
    pub fn take(&mut self) -> Vec<Bytes> {
        take(&mut self.output)
    }

    /// The last bytes. `revision` is the last one that the segment covers, which need not have a change.
    pub fn end(mut self, revision: Revision) -> Vec<Bytes> {
        self.push(&Entry::End { revision });
        self.end_frame();
        self.output
    }

    fn push(&mut self, entry: &Entry) {
        if self.entries.len() >= FRAME_BYTES {
            self.end_frame();
        }
        postcard::serialize_with_flavor(entry, &mut self.entries)
            .expect("entries can be encoded, and the output is in memory");
    }

    fn end_frame(&mut self) {
        let length = u32::try_from(self.entries.len()).expect("a frame is far below 4 GiB").to_be_bytes();
        self.checksum = checksum(self.checksum, &length, &self.entries);
        let frame = [&length[..], &self.entries, &self.checksum.to_be_bytes()].concat();
        self.framed_bytes += frame.len();
        self.output.push(frame.into());
        self.entries.clear();
    }
}
