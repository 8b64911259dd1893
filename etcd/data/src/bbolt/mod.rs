//! bbolt, the file in which etcd keeps its state: a B+tree of pages for each bucket, and one that lists the buckets.
//!
//! `page.rs` has the layout, `read.rs` walks the trees, and `write.rs` builds them from sorted keys.

mod page;
mod read;
mod write;

pub use page::{is_database, MAGIC_END};
pub(crate) use read::BoltFile;
pub(crate) use write::{write_file, Builder, Element, Value};
