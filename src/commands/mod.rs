//! The command line: a folder for each group of commands, and files for what they share.

mod access;
mod arguments;
mod backup;
mod batch;
mod block_on;
mod client_args;
mod client_command;
mod cluster;
mod command;
mod data;
mod etcd;
mod etcd_access;
mod export;
mod help;
mod import;
mod moment;
mod node_args;
mod note;
mod output;
mod pages;
mod password;
mod prefix;
pub mod programs;
mod progress;
mod restore;
mod saved;
pub mod signals;
mod target;

pub use command::Command;
