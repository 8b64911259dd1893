//! Starts a node: from its data directory, through joining or forming a cluster, to running consensus (ADR 49).
//!
//! 1. `directory` finds what the node has, and `inquiry` what its peers have. These are the `facts`.
//! 2. `decision` chooses the next step from them. `obstacle` explains why a node waits or refuses.
//! 3. `obtain_identity` takes the steps, with `formation`, `join_cluster` and `stage`, until the node is a member.
//! 4. `boot` starts consensus. `lone_founder` repeats the decision for a node that may have founded its cluster by mistake.
//!
//! If the data are damaged, `heal` repairs what it can, and the decision is made again with what is still needed.
//!
//! Invariant: a data directory that once belonged to a cluster never founds another one by itself.

mod boot;
mod decision;
mod directory;
mod error;
pub mod facts;
mod find_peers;
mod formation;
mod heal;
mod inquiry;
mod join_cluster;
mod lone_founder;
mod obstacle;
mod obtain_identity;
mod options;
mod stage;
mod wait_for_leader;

pub use boot::boot;
pub use decision::{decide, Proposal, Step};
pub use directory::{known_member, renew_instance, KnownMember};
pub use error::BootError;
pub use lone_founder::abandon_cluster;
pub use obstacle::{Notice, Obstacle};
pub use options::{BootOptions, Restorer};
pub use wait_for_leader::{wait_for_leader, wait_for_majority};
