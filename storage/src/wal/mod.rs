//! The Raft log on disk: segments of checksummed batches, written by one thread.
//!
//! Invariant: what was acknowledged as durable is read back after any crash, or opening the log fails. The format is in
//! docs/internals/log-format.md, and its reasons are in [ADR 5](../../../docs/design/storage.md#adr-5-write-ahead-log).
//!
//! Callers change the log in memory and queue what is to be written ([`disk_log`]). The [`writer`] writes everything
//! that is queued with one fdatasync, then the [`completions`] call back. The [`segment_allocator`] creates files in
//! advance. Recent entries are read from the [`tail`] in memory, older ones through the [`entry_index`] from disk.
//! The [`end_mark`] shows a log that has lost its end, [`recover`] finds the intact part of a damaged one, and [`salvage`]
//! all entries that are left.

mod completions;
mod disk;
pub(crate) mod disk_log;
pub(crate) mod end_mark;
mod entry_index;
mod entry_reader;
pub mod fuzzing;
pub mod log_store;
pub(crate) mod memory_log;
pub(crate) mod options;
pub(crate) mod record;
pub(crate) mod recover;
pub(crate) mod rules;
mod salvage;
mod scrub;
pub(crate) mod sector;
mod sector_reader;
pub(crate) mod segment;
mod segment_allocator;
pub mod sim_disk;
pub(crate) mod tail;
#[cfg(test)]
mod tests;
mod writer;
