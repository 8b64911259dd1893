//! Encodes and decodes the backup format, which docs/backup-format.md describes: the keys of one revision in frames with
//! checksums.

mod decode;
mod encode;
mod format;
mod header;

pub use decode::{BackupDamage, BackupDecoder, DecodeError, Piece, Record};
pub use encode::{encode_record, BackupEncoder};
pub use format::{BackupFormat, BackupSummary, FORMAT_HEADER};
pub use header::BackupHeader;

#[cfg(test)]
mod tests;
