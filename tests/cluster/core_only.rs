//! The module `core` as a program of its own, so that `make test` compiles only the cluster tests that it runs.

#![allow(clippy::unwrap_used)]

mod core;
// Much of the harness serves the other modules. The program in main.rs reports what none of them uses.
#[allow(dead_code, unused_imports)]
mod support;
