//! Shares a node among its callers, and each caller's share among its connections (ADR 52).
//!
//! Each request belongs to a [`Flow`]. Work that waits is ordered by `queue.rs`, and work that cannot wait is limited by `limit.rs`.

mod callers;
pub(crate) mod cost;
mod flow;
mod limit;
mod queue;
mod semaphore;
pub mod stopwatch;
mod trace;

pub use callers::{CallerReport, Callers, REPORT_PERIOD};
pub use flow::{attribute, count_refusal, ClientConnection, Flow};
pub use limit::{FairLimit, Resource};
pub(crate) use queue::FairQueue;
pub(crate) use semaphore::FairSemaphore;

#[cfg(test)]
mod tests;
