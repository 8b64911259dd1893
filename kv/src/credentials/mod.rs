//! The tokens, users and roles of a cluster on their way to another one: in a backup, an archive or a standby (ADR 39).
//!
//! `record.rs` encodes them, and `recent.rs` remembers when they changed.

mod recent;
mod record;

pub use recent::{CredentialsAt, RecentCredentials};
pub use record::{decode_part, digest, encode_parts, Credential};
