//! RocksDB as the engine.

mod batch;
pub(crate) mod budgeted;
pub(crate) mod bulk;
mod cleaning;
mod compactions;
pub(crate) mod conversion;
pub(crate) mod database;
pub(super) mod event_blocks;
pub(super) mod event_cursor;
pub(super) mod leases;
mod manifest;
pub(crate) mod metadata;
mod parallel_reads;
mod retry;
pub(crate) mod scan;
pub(crate) mod settings;
pub(super) mod staging;
mod statistics;
pub(crate) mod view;
