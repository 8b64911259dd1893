//! Tests of the actors of one node, on top of a fake cluster unless they need a real one.

#![allow(clippy::unwrap_used)]
// The futures of these tests contain those of openraft, which are deeply nested.
#![recursion_limit = "256"]

mod access;
mod backups;
mod common;
mod disk_space;
mod events;
mod fault_injection;
mod follow;
mod health_monitor;
mod large_revisions;
mod reads;
mod supervision;
mod users;
mod watch;
mod writes;
