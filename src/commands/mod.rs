//! The command line: one file for each command.

mod arguments;
mod backup;
mod bench;
mod block_on;
mod client_args;
mod command;
mod dev;
mod manual;
mod new_cluster_args;
mod node_args;
mod probe;
mod recover;
mod restore;
mod target;
mod token;

pub use command::Command;
