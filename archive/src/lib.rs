//! The archive of a continuous backup: full backups and segments of changes, in S3 or a directory (ADR 35).
//!
//! Invariant: objects never change, and their names alone tell what can be restored.
//!
//! Where to start reading:
//!
//! - `object.rs` names objects, and `catalog/` finds what they can restore.
//! - `upload/uploader.rs` decides what to write, `upload/retention.rs` what to delete.
//! - `upload/own_line.rs` and `read/choice.rs` keep timelines apart (ADR 41).
//! - `read/` restores and verifies.
//! - `store/` talks to S3 or a directory (ADR 35).
//! - `compression.rs` compresses objects before they are encrypted.

mod catalog;
mod compression;
mod credential_states;
mod encryption;
mod error;
mod line;
mod object;
pub mod read;
mod segment;
mod store;
mod upload;

pub use catalog::{Catalog, Gap, Located, Plan, Point, Span, Unrestorable};
pub use compression::{is_compressed, Decompressed};
pub use encryption::{Identities, Recipients};
pub use error::ArchiveError;
pub use line::{cluster_of, line_of};
pub use object::{Kind, Object};
pub use segment::{Changes, SegmentEncoder, SegmentReader};
pub use store::{
    estimate_bytes, wait_for_discards, Access, Archive, Location, ObjectReader, ObjectWriter, RetryPolicy,
};
pub use upload::{upload, UploadOptions};
