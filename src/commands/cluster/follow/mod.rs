//! `vaultdb follow`: makes a cluster follow another one, and ends that.
//!
//! The cluster does the work. `first_copy` only watches it, and `report` puts its answers into words.

mod command;
mod first_copy;
mod report;

pub use command::FollowArgs;
pub use report::summary;
