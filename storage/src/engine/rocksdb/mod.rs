//! RocksDB as the engine.

pub(crate) mod database;
mod event_blocks;
mod manifest;
mod metadata;
mod scan;
pub(crate) mod settings;
pub(crate) mod view;
