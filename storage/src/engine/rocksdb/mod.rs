//! RocksDB as the engine.

mod batch;
pub(crate) mod bulk;
mod cleaning;
mod conversion;
pub(crate) mod database;
mod event_blocks;
mod event_cursor;
mod leases;
mod manifest;
mod metadata;
mod scan;
pub(crate) mod settings;
mod space;
mod staging;
mod survey;
pub(crate) mod view;
