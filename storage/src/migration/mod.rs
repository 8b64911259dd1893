//! Converts the files of release 0.1.0, which had no versions of formats. Later releases need no conversion (ADR 13).
//!
//! Invariant: each change is one atomic replacement, and what is converted already is left alone. So every function can be
//! repeated after a crash or a full disk.

mod json_file;
mod raft_log;
mod store;

pub use json_file::{add_format, lacks_format};
pub use raft_log::convert_log;
pub use store::{convert_store, is_old_store};
