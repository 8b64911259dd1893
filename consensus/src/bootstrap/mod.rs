//! Starts a node: from its data directory, through joining or forming a cluster, to running consensus (ADR 49).
//!
//! 1. `directory` finds what the node has, and `discovery` what its peers have. These are the `facts`.
//! 2. `decision` chooses the next step from them. `wait_reason` explains why a node waits or refuses.
//! 3. `obtain_identity` takes the steps, with `formation` and `stage`, until the node is a member.
//! 4. `boot` starts consensus. `give_way` repeats the decision in a cluster that may have been founded by mistake.
//!
//! If the data are damaged, `heal` repairs what it can, and the decision is made again with what is still needed. `donors` finds a
//! member that gives its state. A node with a damaged log is one, too: see `holder`.
//!
//! Invariant: a data directory that once belonged to a cluster never founds another one by itself.

mod boot;
mod decision;
mod directory;
mod discovery;
mod donors;
mod error;
pub mod facts;
mod find_peers;
mod formation;
mod give_way;
mod heal;
mod holder;
mod obtain_identity;
mod options;
mod repair_report;
mod stage;
mod wait_for_leader;
mod wait_reason;

pub use boot::boot;
pub use decision::{decide, Proposal, Step};
pub use directory::{known_member, renew_instance, KnownMember};
pub use error::BootError;
pub use give_way::abandon_cluster;
pub use options::{BootOptions, Restorer};
pub use wait_for_leader::{wait_for_leader, wait_for_majority};
pub use wait_reason::{Notice, WaitReason};
