//! `vaultdb etcd`, or the binary under the name `etcd`: a node that starts in etcd's place (ADR 48).
//!
//! 1. `sources` reads etcd's flags from the arguments, the environment or the YAML file. `flags` knows what becomes of each.
//! 2. `settings` turns them into the configuration, and `ports` into the ports with their certificates.
//! 3. `membership` decides which node of which cluster this is. `data_dir` knows whose data are in the directory.
//!
//! Invariant: a flag is obeyed, or ignored with a line in the log, or refused by name.

mod command;
mod data_dir;
mod flags;
mod membership;
mod ports;
mod settings;
mod sources;

pub use command::{Etcd, EtcdArgs};
