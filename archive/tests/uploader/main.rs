//! The uploader in a node, with a store that fails. What it leaves is checked with the reader of a restore.

#![allow(clippy::unwrap_used)]
// The futures of these tests contain those of openraft, which are deeply nested.
#![recursion_limit = "256"]

mod contents;
mod credentials;
mod faults;
mod faulty_store;
mod histories;
mod leaders;
mod listing;
mod node;
mod past;
