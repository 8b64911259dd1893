//! What the tests of several crates share. Nothing that is built into the binary may use it.

#![allow(clippy::unwrap_used)]

pub mod client_certificates;
pub mod clusters;
pub mod disks;
pub mod fake_node;
pub mod http;
pub mod noise;
