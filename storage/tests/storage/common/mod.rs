//! Helpers and models that several tests use.

pub mod follow;
pub mod history;
pub mod history_model;
pub mod log;
pub mod store;
