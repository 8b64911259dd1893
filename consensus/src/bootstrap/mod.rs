//! Starts a node: from its data directory, through joining or forming a cluster, to running consensus.
//!
//! Invariant: a data directory that once belonged to a cluster never founds another one.

mod boot;
mod discover;
mod error;
mod find_peers;
mod formation;
mod join_cluster;
mod obtain_identity;
mod options;
mod staged_restore;
mod wait_for_leader;

pub use boot::boot;
pub use error::BootError;
pub use options::{BootOptions, FormOptions};
pub use staged_restore::Restorer;
pub use wait_for_leader::wait_for_leader;
