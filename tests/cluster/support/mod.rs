//! Test harness that runs whole nodes as processes.
//!
//! It starts the real binary on loopback ports, uses HTTP over plain sockets, and kills only processes that it
//! started. Every wait is for a condition, with a named time limit.

mod checks;
mod process;
mod tests;
mod traffic;
pub mod wait;

pub use checks::*;
pub use process::*;
pub use traffic::*;

pub use cluster::{Cluster, Plan};
pub use contention::{Contention, ContentionPlan};
pub use dice::Dice;
pub use http::{Client, Failure, Request, Response};
pub use links::Links;
pub use load::{History, Load, LoadPlan, Outcome};
pub use node::{vaultdb, Node, Stopped};
pub use small_disk::SmallDisk;
pub use status::Status;
pub use turn::Turn;
pub use wait::{can_run, eventually, eventually_ok, skip};
