//! `vaultdb etcd`, or the binary under the name `etcd`: a node that starts in etcd mode (ADR 48).
//!
//! 1. `sources` reads etcd's flags from the arguments, the environment or the YAML file. `flags` knows what becomes of each.
//! 2. `settings` turns them into the configuration, and `ports` into the ports with their certificates.
//! 3. `data_dir` finds whose data are in the directory, and `membership` the name and the peers of the node.
//! 4. `start` runs the node. `rehearsal` takes the same steps beside the running etcd, and only reports.
//!
//! Invariant: a flag is obeyed, or ignored with a line in the log, or refused by name.

mod access;
mod certificates;
mod command;
mod data_dir;
mod flags;
mod limits;
mod membership;
mod ports;
mod rehearsal;
mod settings;
mod sources;
mod start;

pub use command::EtcdArgs;
