//! Test harness that runs whole nodes as processes.
//!
//! It starts the real binary on loopback ports, uses HTTP over plain sockets, and kills only processes that it
//! started. Every wait is for a condition, with a named time limit.

pub mod access;
pub mod browser;
pub mod cluster;
pub mod commands;
pub mod contention;
pub mod contract;
pub mod dice;
pub mod etcd_check;
pub mod etcdctl;
pub mod exposition;
pub mod go_clients;
pub mod http;
pub mod linearizability;
pub mod links;
pub mod load;
pub mod lock_holders;
pub mod node;
pub mod operations;
pub mod page;
pub mod ports;
pub mod small_disk;
pub mod snapshots;
pub mod status;
pub mod stream;
pub mod violation;
pub mod wait;
pub mod walk;
pub mod watch_check;
pub mod watchers;

pub use cluster::{Cluster, Plan};
pub use contention::{Contention, ContentionPlan};
pub use dice::Dice;
pub use http::{Client, Failure, Request, Response};
pub use links::Links;
pub use load::{History, Load, LoadPlan, Outcome};
pub use node::{vaultdb, Node, Stopped};
pub use small_disk::SmallDisk;
pub use status::Status;
pub use wait::{eventually, eventually_ok, skip};
