//! Implements what both ports ask of a node beyond single keys. All of it is built on [`WorkerHandle`](crate::WorkerHandle), and runs on
//! the thread of its caller.

pub(crate) mod backup;
pub mod copy;
pub mod etcd_members;
pub mod follow;
pub(crate) mod leader_contact;
pub mod leases;
pub mod locks;
pub(crate) mod own_writes;
pub(crate) mod page_stream;
pub(crate) mod probes;
pub mod quotas;
pub(crate) mod range_pages;
mod run_ahead;
pub mod settings;
pub mod tokens;
pub(crate) mod transactions;
pub(crate) mod undo;
pub mod users;
pub(crate) mod watch;
