//! The layout of pages, as `internal/common` of bbolt defines it. Numbers are little-endian.
//!
//! A branch or a leaf has a header, a table of elements, and then their keys and values without gaps.

use bytes::{Buf, BufMut};

pub(super) const HEADER_BYTES: usize = 16;
/// In a branch: offset and length of the key, and the child's page. In a leaf: flags, offset, and the lengths of key and value.
/// The offset counts from the element.
pub(super) const ELEMENT_BYTES: usize = 16;
/// The kinds of pages.
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
pub(super) const META: u16 = 4;
/// The flag of an element whose value is a bucket: its root page and a sequence number. If the page is 0, its only leaf follows.
pub(super) const IS_BUCKET: u32 = 1;
pub(super) const BUCKET_BYTES: usize = 8 + 8;
/// The file begins with them. The one with the later transaction counts.
pub(super) const META_PAGES: u64 = 2;
pub(super) const META_BYTES: usize = 64;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// bbolt then takes all pages that no tree has as free.
const NO_FREE_LIST: u64 = u64::MAX;
/// The bytes that [`is_database`] needs.
pub const MAGIC_END: usize = HEADER_BYTES + 4;

/// Whether a file that begins like this is one of bbolt.
pub fn is_database(beginning: &[u8]) -> bool {
    beginning.get(HEADER_BYTES..MAGIC_END) == Some(&MAGIC.to_le_bytes()[..])
}

pub(super) struct Header {
    pub(super) id: u64,
    pub(super) kind: u16,
    pub(super) elements: u16,
    /// The following pages that belong to this one.
    pub(super) overflow: u32,
}

impl Header {
    pub(super) fn decode(mut bytes: &[u8]) -> Self {
        let (id, kind) = (bytes.get_u64_le(), bytes.get_u16_le());
        Self { id, kind, elements: bytes.get_u16_le(), overflow: bytes.get_u32_le() }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.id);
        out.put_u16_le(self.kind);
        out.put_u16_le(self.elements);
        out.put_u32_le(self.overflow);
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Meta {
    pub(super) page_bytes: u32,
    /// Of the tree that lists the buckets.
    pub(super) root: u64,
    pub(super) pages: u64,
    pub(super) transaction: u64,
}

impl Meta {
    /// Takes [`META_BYTES`]. `None` if they are damaged.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let checksum = fnv1a(&bytes[..META_BYTES - 8]);
        let [magic, version, page_bytes, _flags] = [(); 4].map(|()| bytes.get_u32_le());
        let [root, _sequence, _free_list, pages, transaction, stored] = [(); 6].map(|()| bytes.get_u64_le());
        // It is that of the machine which created the file.
        let is_page_size = page_bytes.is_power_of_two() && (4 << 10..=64 << 10).contains(&page_bytes);
        let is_valid = (magic, version, stored) == (MAGIC, VERSION, checksum) && is_page_size;
        is_valid.then_some(Self { page_bytes, root, pages, transaction })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend([MAGIC, VERSION, self.page_bytes, 0].map(u32::to_le_bytes).as_flattened());
        out.extend(
            [self.root, 0, NO_FREE_LIST, self.pages, self.transaction].map(u64::to_le_bytes).as_flattened(),
        );
        out.put_u64_le(fnv1a(&out[begin..]));
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
