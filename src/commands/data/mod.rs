//! The commands that read, write and examine keys.

pub mod batched_delete;
pub mod change_log;
pub mod copy;
pub mod diff_output;
pub mod du;
pub mod grep;
pub mod history;
pub mod key_diff;
pub mod key_history;
pub mod keys;
pub mod lease;
pub mod listing;
pub mod txn;
pub mod undo;
