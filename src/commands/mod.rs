//! The command line: a folder for each group of commands, and files for what they share.

mod access;
mod cluster;
mod data;
pub mod programs;
mod arguments;
mod backup;
mod block_on;
mod client_args;
mod client_command;
mod command;
mod etcd;
mod etcd_access;
mod export;
mod import;
mod moment;
mod node_args;
mod output;
mod pages;
mod password;
mod prefix;
mod progress;
mod restore;
mod saved;
mod signals;
mod target;

pub use command::Command;
