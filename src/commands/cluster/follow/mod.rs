//! `vaultdb follow`: makes a cluster follow another one, and ends that.
//!
//! The cluster does the work. `command` sends the requests, and `report` puts the responses into words.

mod command;
mod report;

pub use command::FollowArgs;
pub use report::summary;
