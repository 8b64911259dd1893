//! The command line: one file for each command.

mod arguments;
mod backup;
mod bench;
mod block_on;
mod certificate_files;
mod client_args;
mod client_command;
mod command;
mod dev;
mod history;
mod import;
mod keys;
mod listing;
mod lock;
mod manual;
mod moment;
mod new_cluster_args;
mod node_args;
mod output;
mod probe;
mod process_group;
mod progress;
mod recover;
mod restore;
mod status;
mod target;
mod token;
mod txn;
mod undo;
mod watch;

pub use command::Command;
