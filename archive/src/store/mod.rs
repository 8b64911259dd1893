//! Lists, reads, writes and deletes the objects of an archive, in S3 or a directory.
//!
//! Invariant: an object appears whole or not at all, and memory does not grow with its size.

mod archive;
mod cause;
mod directory;
mod location;
mod reader;
mod s3;
mod writer;

pub use archive::Archive;
pub use location::{Access, Location};
pub use reader::ObjectReader;
pub use writer::ObjectWriter;
