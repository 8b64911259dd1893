//! Lists, reads, writes and deletes the objects of an archive, in S3 or a directory.
//!
//! Invariant: an object appears whole or not at all, and memory does not grow with its size.

mod archive;
mod authorities;
mod cause;
mod credentials;
mod directory;
mod download;
#[cfg(test)]
mod fake_s3;
mod listing;
mod location;
mod reader;
mod s3;
#[cfg(test)]
mod tests;
mod transport;
mod variables;
mod writer;

pub use archive::Archive;
pub use location::{Access, Location};
pub use reader::ObjectReader;
pub use transport::RetryPolicy;
pub use writer::{estimate_bytes, wait_for_discards, ObjectWriter};
