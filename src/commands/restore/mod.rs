//! Restores a backup, an archive or the data of etcd: with `vaultdb restore`, or when a node starts.

mod at_start;
mod command;
mod credentials;

pub use at_start::{restorer, takeover};
pub use command::{convert_etcd, RestoreArgs};
