//! RocksDB as the engine.

mod batch;
pub(crate) mod budgeted;
pub(crate) mod bulk;
mod cleaning;
pub(crate) mod conversion;
pub(crate) mod database;
mod event_blocks;
mod event_cursor;
mod leases;
mod manifest;
mod metadata;
pub(crate) mod scan;
pub(crate) mod settings;
mod staging;
mod survey;
mod verify;
pub(crate) mod view;
