//! The commands that read and write the keys of a running cluster, or show its state.

use std::ffi::OsString;
use std::time::Duration;

use clap::Subcommand;
use vaultdb_client::{Cluster, Consistency, Options};

use crate::commands::access::role::RoleArgs;
use crate::commands::access::user::UserArgs;
use crate::commands::block_on::block_on;
use crate::commands::client_args::ClusterArgs;
use crate::commands::cluster::config::ConfigArgs;
use crate::commands::cluster::follow::FollowArgs;
use crate::commands::cluster::members::{LeaderArgs, MembersArgs};
use crate::commands::cluster::quota::QuotaArgs;
use crate::commands::cluster::status::status;
use crate::commands::cluster::top::TopArgs;
use crate::commands::data::change_log::LogArgs;
use crate::commands::data::copy::CopyArgs;
use crate::commands::data::du::DuArgs;
use crate::commands::data::grep::GrepArgs;
use crate::commands::data::history::{CompactArgs, DiffArgs};
use crate::commands::data::key_history::HistoryArgs;
use crate::commands::data::keys::{DelArgs, GetArgs, IncrArgs, PutArgs};
use crate::commands::data::lease::LeaseArgs;
use crate::commands::data::listing::ListingArgs;
use crate::commands::data::txn::TxnArgs;
use crate::commands::data::undo::UndoArgs;
use crate::commands::export::ExportArgs;
use crate::commands::import::ImportArgs;
use crate::commands::programs::lock::LockArgs;
use crate::commands::programs::run::RunArgs;
use crate::commands::programs::watch::WatchArgs;
use crate::commands::saved::FromArgs;
use crate::commands::signals::obey_as_first_process;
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
    /// Adds to a counter, and prints its new value.
    Incr(IncrArgs),
    /// Deletes a key, or all keys with a prefix.
    #[command(aliases = ["delete", "rm"])]
    Del(DelArgs),
    /// Lists keys.
    #[command(alias = "list")]
    Ls(ListingArgs),
    /// Finds a text in keys and values; exit code 3 if it is nowhere.
    Grep(GrepArgs),
    /// Copies a key, or all keys with a prefix.
    Cp(CopyArgs),
    /// Renames a key, or all keys with a prefix.
    Mv(CopyArgs),
    Du(DuArgs),
    /// Writes keys from a file (NDJSON, CSV, JSON, YAML, TOML, .env, an export of Consul or etcd), a directory or a running etcd.
    Import(ImportArgs),
    /// Prints keys and values of one revision, as NDJSON, CSV, .env or JSON.
    Export(ExportArgs),
    /// Prints the changes of keys as they happen, or runs a command after them.
    Watch(WatchArgs),
    /// Runs a command with keys as its environment variables.
    Run(RunArgs),
    /// Compares, writes and reads keys in one atomic step.
    Txn(TxnArgs),
    /// Runs a command while it holds a lock.
    Lock(LockArgs),
    /// Grants, lists, renews and revokes leases.
    Lease(LeaseArgs),
    /// Lists the versions of a key, with their times and authors.
    History(HistoryArgs),
    /// Lists recent changes, and who made them.
    Log(LogArgs),
    /// Shows which keys have changed since a time or a revision, or differ between two folders.
    Diff(DiffArgs),
    /// Reverts keys to their state at a time or a revision, or in a backup.
    Undo(UndoArgs),
    /// Discards the history before a revision.
    Compact(CompactArgs),
    /// Shows the state of a node and its cluster.
    Status(ClusterArgs),
    /// Shows the busiest callers and who was delayed or refused, or the slow requests.
    Top(TopArgs),
    /// Limits the keys with a prefix, and lists such limits.
    Quota(QuotaArgs),
    /// Lists, removes and promotes the members of the cluster.
    Members(MembersArgs),
    /// Prints the name of the leader, or transfers leadership.
    Leader(LeaderArgs),
    /// Shows and changes the settings of the cluster: its archive, and the retention of backups and history.
    Config(ConfigArgs),
    /// Makes the cluster a live copy of an etcd or of another VaultDB, and promotes it.
    Follow(FollowArgs),
    /// Manages the users of a secure cluster: their passwords and roles.
    User(UserArgs),
    /// Manages the roles of a secure cluster, and their permissions.
    Role(RoleArgs),
}

impl ClientCommand {
    pub fn cluster(&self, env: &[(OsString, OsString)]) -> Result<Cluster, Failure> {
        let cluster = self.connect(env)?;
        Ok(match self {
            Self::Put(PutArgs { note, .. })
            | Self::Incr(IncrArgs { note, .. })
            | Self::Del(DelArgs { note, .. })
            | Self::Cp(CopyArgs { note, .. })
            | Self::Mv(CopyArgs { note, .. })
            | Self::Txn(TxnArgs { note, .. })
            | Self::Undo(UndoArgs { note, .. })
            | Self::Import(ImportArgs { note, .. }) => note.attach(cluster),
            _ => cluster,
        })
    }

    fn connect(&self, env: &[(OsString, OsString)]) -> Result<Cluster, Failure> {
        let defaults = Options::default();
        match self {
            Self::Get(GetArgs { cluster, from: FromArgs { consistency, .. }, .. })
            | Self::Ls(ListingArgs { cluster, from: FromArgs { consistency, .. }, .. })
            | Self::Grep(GrepArgs { cluster, consistency, .. })
            | Self::Export(ExportArgs { cluster, from: FromArgs { consistency, .. }, .. }) => {
                cluster.check(env, Options { consistency: *consistency, ..defaults })
            }
            // Whatever the node's default is, "now" must include all acknowledged writes.
            Self::Undo(UndoArgs { cluster, .. })
            | Self::Del(DelArgs { cluster, in_batches: true, .. })
            | Self::Run(RunArgs { cluster, .. })
            | Self::Cp(CopyArgs { cluster, .. })
            | Self::Mv(CopyArgs { cluster, .. })
            | Self::Lock(LockArgs { cluster, .. }) => {
                cluster.check(env, Options { consistency: Some(Consistency::Linearizable), ..defaults })
            }
            Self::Import(args) => args.cluster.check(
                env,
                Options { timeout: IMPORT_TIMEOUT, consistency: Some(Consistency::Linearizable), ..defaults },
            ),
            Self::Follow(args) => {
                let timeout = args.default_timeout().unwrap_or(defaults.timeout);
                args.cluster.check(env, Options { timeout, ..defaults })
            }
            Self::Put(PutArgs { cluster, .. })
            | Self::Incr(IncrArgs { cluster, .. })
            | Self::Log(LogArgs { cluster, .. })
            | Self::Del(DelArgs { cluster, .. })
            | Self::Txn(TxnArgs { cluster, .. })
            | Self::Diff(DiffArgs { cluster, .. })
            | Self::Compact(CompactArgs { cluster, .. })
            | Self::Status(cluster)
            | Self::Watch(WatchArgs { cluster, .. })
            | Self::Du(DuArgs { cluster, .. })
            | Self::Top(TopArgs { cluster, .. })
            | Self::Quota(QuotaArgs { cluster, .. })
            | Self::Lease(LeaseArgs { cluster, .. })
            | Self::History(HistoryArgs { cluster, .. })
            | Self::Config(ConfigArgs { cluster, .. })
            | Self::User(UserArgs { cluster, .. })
            | Self::Role(RoleArgs { cluster, .. })
            | Self::Leader(LeaderArgs { cluster, .. })
            | Self::Members(MembersArgs { cluster, .. }) => cluster.check(env, defaults),
        }
    }

    pub fn runs_user_program(&self) -> bool {
        matches!(self, Self::Lock(_) | Self::Run(_))
            || matches!(self, Self::Watch(args) if args.runs_command())
    }

    /// The commands block on files and pipes, but never while a request is in flight. A watch resumes.
    pub fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        obey_as_first_process().map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
        block_on(async {
            match self {
                Self::Get(args) => args.run(cluster).await,
                Self::Put(args) => args.run(cluster).await,
                Self::Del(args) => args.run(cluster).await,
                Self::Incr(args) => args.run(cluster).await,
                Self::Grep(args) => args.run(cluster).await,
                Self::Cp(args) => args.copy(cluster).await,
                Self::Mv(args) => args.move_keys(cluster).await,
                Self::Run(args) => args.run(cluster).await,
                Self::Log(args) => args.run(cluster).await,
                Self::Ls(args) => args.run(cluster).await,
                Self::Import(args) => args.run(cluster).await,
                Self::Export(args) => args.run(cluster).await,
                Self::Watch(args) => args.run(cluster).await,
                Self::Txn(args) => args.run(cluster).await,
                Self::Lock(args) => args.run(cluster).await,
                Self::Diff(args) => args.run(cluster).await,
                Self::Undo(args) => args.run(cluster).await,
                Self::Compact(args) => args.run(cluster).await,
                Self::Status(args) => status(cluster, args.output).await,
                Self::Top(args) => args.run(cluster).await,
                Self::Quota(args) => args.run(cluster).await,
                Self::Du(args) => args.run(cluster).await,
                Self::Lease(args) => args.run(cluster).await,
                Self::History(args) => args.run(cluster).await,
                Self::Members(args) => args.run(cluster).await,
                Self::Leader(args) => args.run(cluster).await,
                Self::Config(args) => args.run(cluster).await,
                Self::Follow(args) => args.run(cluster).await,
                Self::User(args) => args.run(cluster).await,
                Self::Role(args) => args.run(cluster).await,
            }
        })
    }
}
