//! Tests of real node processes on loopback, which are used over HTTP, killed, paused and disconnected.
//!
//! `make test` runs `core` through core_only.rs, and `make test-more` the other modules.
//! A test that lacks a program or a privilege calls `skip`.
//! `support` starts the nodes. Several tests run at once, unless one asks for `Turn::alone`.

#![allow(clippy::unwrap_used)]

mod core;
mod external;
mod faults;
mod features;
mod support;
