//! Reads the values of consecutive keys together, for the listings of both ports.
//!
//! Blobs are stored in the order of their writes, so those of a page are scattered over the disk. They are requested in batches, so that
//! the disk can work on several at once.

use vaultdb_kv::ListItem;

use crate::error::ReadFailure;
use crate::state::record::{Content, Header, Position};

/// A batch ends with the record that makes it this large.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The limit on the records of a batch, whose keys and values may be tiny.
const BATCH_RECORDS_MAX: usize = 1_024;

/// Consecutive records, of which at least the first waits for its blob.
#[derive(Default)]
pub struct ValueBatch {
    records: Vec<Waiting>,
    bytes: usize,
}

struct Waiting {
    key: Vec<u8>,
    header: Header,
    value: Content,
    attribution: Vec<u8>,
}

impl ValueBatch {
    pub(crate) fn records(&self) -> usize {
        self.records.len()
    }

    /// Returns the size of the keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record, or returns it as an item if it need not wait. An inline value waits only behind others, to keep the keys in order.
    pub(crate) fn add<'a>(
        &mut self,
        key: &'a [u8],
        header: Header,
        value: Content<&'a [u8]>,
        attribution: &'a [u8],
    ) -> Option<ListItem<'a>> {
        if let Content::Inline(value) = value
            && self.records.is_empty()
        {
            return Some(ListItem { attribution, ..header.list_item(key, value) });
        }
        self.bytes += key.len() + value.len() + attribution.len();
        self.records.push(Waiting {
            key: key.to_vec(),
            header,
            value: value.copied(),
            attribution: attribution.to_vec(),
        });
        None
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX || self.records.len() >= BATCH_RECORDS_MAX
    }

    /// Empties the batch into `visit`, and returns `false` if that has ended it. `load` returns the blobs at some positions, in that order.
    pub(crate) fn drain<V: AsRef<[u8]>>(
        &mut self,
        load: impl Fn(&[Position]) -> Result<Vec<V>, ReadFailure>,
        mut visit: impl FnMut(ListItem<'_>) -> bool,
    ) -> Result<bool, ReadFailure> {
        let Self { records, .. } = std::mem::take(self);
        if records.is_empty() {
            return Ok(true);
        }
        let waiting = records.iter().filter(|record| matches!(record.value, Content::Blob { .. }));
        let positions = Vec::from_iter(waiting.map(|record| record.header.position));
        let loaded = load(&positions)?;
        assert_eq!(loaded.len(), positions.len(), "the blobs would go to the wrong keys");
        let mut loaded = loaded.iter();
        Ok(records.iter().all(|Waiting { key, header, value, attribution }| {
            let value = match value {
                Content::Inline(value) => value,
                Content::Blob { .. } => loaded.next().expect("each position has a value").as_ref(),
            };
            visit(ListItem { attribution, ..header.list_item(key, value) })
        }))
    }
}
