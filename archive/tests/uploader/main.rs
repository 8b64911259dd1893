//! The uploader in a node, with a store that fails. What it leaves is checked with the reader of a restore.

#![allow(clippy::unwrap_used)]

mod contents;
mod credentials;
mod faults;
mod faulty_store;
mod histories;
mod leaders;
mod listing;
mod node;
mod past;
