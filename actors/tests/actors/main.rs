//! Tests of the actors of one node, on top of a fake cluster unless they need a real one.

#![allow(clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;

/// Clusters of real nodes.
#[path = "../../../consensus/tests/support/mod.rs"]
mod clusters;

mod access;
mod actix_behavior;
mod disk_space;
mod events;
mod fault_injection;
mod health_monitor;
mod reads;
mod supervision;
mod watch;
mod writes;
