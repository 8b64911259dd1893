//! Encodes and decodes the backup format, which docs/internals/backup-format.md describes: the keys of one revision in frames with
//! checksums.

mod credentials;
mod decode;
mod encode;
mod format;
mod header;
mod lineage;
mod restore_step;

pub use credentials::{credential_frames, CredentialFrame, Protection, SavedCredentials};
pub use decode::{decode_records, BackupDamage, BackupDecoder, DecodeError, Piece, Record};
pub use encode::{encode_record, BackupEncoder};
pub use format::{BackupFormat, BackupSummary, FORMAT_HEADER, RECORD_HEAD_BYTES};
pub use header::BackupHeader;
pub use lineage::{are_related, descendant_id};
pub use restore_step::RestoreStep;

#[cfg(test)]
mod tests;
