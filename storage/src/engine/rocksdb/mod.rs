//! RocksDB as the engine.

mod batch;
pub(crate) mod bulk;
mod cleaning;
pub(crate) mod database;
mod event_blocks;
mod manifest;
mod metadata;
mod scan;
pub(crate) mod settings;
mod staging;
mod survey;
pub(crate) mod view;
