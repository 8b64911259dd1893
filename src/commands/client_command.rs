//! The commands that read and write the keys of a running cluster, or show its state.

use std::ffi::OsString;
use std::time::Duration;

use clap::Subcommand;
use vaultdb_client::{Cluster, Consistency, Options};

use crate::commands::block_on::block_on;
use crate::commands::client_args::ClusterArgs;
use crate::commands::history::{CompactArgs, DiffArgs};
use crate::commands::import::ImportArgs;
use crate::commands::keys::{DelArgs, GetArgs, PutArgs};
use crate::commands::listing::ListingArgs;
use crate::commands::lock::LockArgs;
use crate::commands::status::{members, status};
use crate::commands::txn::TxnArgs;
use crate::commands::undo::UndoArgs;
use crate::commands::watch::WatchArgs;
use crate::failure::Failure;

/// An import may slow its cluster down, and should outlast the restart of a node.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Prints the value of a key; exit code 3 if it does not exist.
    Get(GetArgs),
    /// Sets the value of a key.
    #[command(alias = "set")]
    Put(PutArgs),
    /// Deletes a key, or all keys with a prefix.
    #[command(aliases = ["delete", "rm"])]
    Del(DelArgs),
    /// Lists keys.
    #[command(alias = "list")]
    Ls(ListingArgs),
    /// Writes keys from an export, a CSV file or etcd to the cluster.
    Import(ImportArgs),
    /// Prints keys and values of one revision, one JSON object per line.
    Export(ListingArgs),
    /// Prints the changes of keys as they happen.
    Watch(WatchArgs),
    /// Compares, writes and reads keys in one atomic step.
    Txn(TxnArgs),
    /// Runs a command while it holds a lock.
    Lock(LockArgs),
    /// Shows which keys have changed since a time or a revision.
    Diff(DiffArgs),
    /// Takes keys back to their state at a time or a revision.
    Undo(UndoArgs),
    /// Discards the history before a revision.
    Compact(CompactArgs),
    /// Shows the state of a node and its cluster.
    Status(ClusterArgs),
    /// Lists the members of the cluster.
    Members(ClusterArgs),
}

impl ClientCommand {
    /// # Errors
    /// One sentence that names the flag or the variable.
    pub fn cluster(&self, env: &[(OsString, OsString)]) -> Result<Cluster, String> {
        let defaults = Options::default();
        match self {
            Self::Get(GetArgs { cluster, consistency, .. })
            | Self::Ls(ListingArgs { cluster, consistency, .. })
            | Self::Export(ListingArgs { cluster, consistency, .. }) => {
                cluster.check(env, Options { consistency: *consistency, ..defaults })
            }
            // Whatever the node's default is, "now" must include all acknowledged writes.
            Self::Undo(UndoArgs { cluster, .. }) | Self::Lock(LockArgs { cluster, .. }) => {
                cluster.check(env, Options { consistency: Some(Consistency::Linearizable), ..defaults })
            }
            Self::Import(args) => args.cluster.check(env, Options { timeout: IMPORT_TIMEOUT, ..defaults }),
            Self::Put(PutArgs { cluster, .. })
            | Self::Del(DelArgs { cluster, .. })
            | Self::Txn(TxnArgs { cluster, .. })
            | Self::Diff(DiffArgs { cluster, .. })
            | Self::Compact(CompactArgs { cluster, .. })
            | Self::Status(cluster)
            | Self::Watch(WatchArgs { cluster, .. })
            | Self::Members(cluster) => cluster.check(env, defaults),
        }
    }

    /// The commands block on files and pipes, but never while a request is in flight. A watch resumes.
    pub fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        block_on(async {
            match self {
                Self::Get(args) => args.run(cluster).await,
                Self::Put(args) => args.run(cluster).await,
                Self::Del(args) => args.run(cluster).await,
                Self::Ls(args) => args.list(cluster).await,
                Self::Import(args) => args.run(cluster).await,
                Self::Export(args) => args.export(cluster).await,
                Self::Watch(args) => args.run(cluster).await,
                Self::Txn(args) => args.run(cluster).await,
                Self::Lock(args) => args.run(cluster).await,
                Self::Diff(args) => args.run(cluster).await,
                Self::Undo(args) => args.run(cluster).await,
                Self::Compact(args) => args.run(cluster).await,
                Self::Status(args) => status(cluster, args.output).await,
                Self::Members(args) => members(cluster, args.output).await,
            }
        })
    }
}
