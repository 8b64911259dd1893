//! Encodes and decodes segments, which docs/internals/archive-format.md describes: the changes of consecutive revisions in frames with
//! checksums.

mod decode;
mod encode;
mod format;

pub use decode::{Changes, SegmentReader};
pub use encode::SegmentEncoder;

#[cfg(test)]
mod tests;
