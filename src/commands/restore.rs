//! `vaultdb restore`: a new data directory from a backup.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Parser;
use vaultdb_consensus::offline::{restore, RestorePlan};

use crate::commands::backup::describe;
use crate::commands::block_on::block_on;
use crate::commands::new_cluster_args::{NewCluster, NewClusterArgs};
use crate::commands::output::print;
use crate::commands::progress;
use crate::data_dir_lock::DataDirLock;
use crate::failure::Failure;
use crate::memory::Memory;
use crate::node_options::{log_options, member_addr, store_options};
use crate::security::Mode;

const USAGE: &str = "vaultdb restore <FILE> -id NAME [FLAGS] <data-dir>";
const ABOUT: &str = "Restores a backup as the first node of a new cluster";
const AFTER_HELP: &str = "\
Pass the name and addresses that the first node will use. Then start that node, and start the others
with -join.

The data directory must be empty. Keys keep their revisions. New revisions start at the Unix time in
microseconds, so this machine's clock must be right.

Exit codes: 0 restored, 2 usage or configuration, 70 the restored data is unreadable, 1 anything else.";

#[derive(Debug, Parser)]
#[command(about = ABOUT, override_usage = USAGE, after_help = AFTER_HELP)]
pub struct RestoreArgs {
    /// The backup
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    cluster: NewClusterArgs,
}

impl RestoreArgs {
    /// # Errors
    /// [`Failure::Usage`].
    pub fn check(self, env: Vec<(OsString, OsString)>) -> Result<Restore, Failure> {
        Ok(Restore { file: self.file, cluster: self.cluster.check(env)? })
    }
}

#[derive(Debug)]
pub struct Restore {
    file: PathBuf,
    cluster: NewCluster,
}

impl Restore {
    /// Prints what was restored.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let Self { file, cluster: NewCluster { bump_revision, config } } = self;
        let shares = Memory::of(&config)?.shares;
        let _lock = DataDirLock::acquire(&config.data_dir)?;
        let mode = Mode::of(&config, store_options(&shares), log_options(&config, &shares))?;
        let plan = RestorePlan {
            backup: file,
            name: config.id.clone(),
            addr: member_addr(&config),
            bump_revision,
            store: store_options(&shares),
            log: log_options(&config, &shares),
            data_dir: config.data_dir.clone(),
        };
        let progress = progress::of_keys("restoring");
        let restored = restore(&plan, move |keys, total| match keys {
            0 => progress::set_total(&progress, total),
            _ => progress.set_position(keys),
        })?;
        // The node would refuse to start on a public address: it belongs to a cluster now, and that had no security.
        let secrets = mode.obtain_secrets(&config);
        let secrets =
            block_on(async { secrets.await.map_err(|failure| Failure::Other(failure.to_string())) })?;
        print(format!(
            "{} is restored from {}\n{}new cluster_id: {}\nrevisions continue from: {}\n",
            plan.data_dir.display(),
            plan.backup.display(),
            describe(&restored.header, &restored.summary),
            restored.cluster_id,
            restored.revision
        ))?;
        if secrets.is_some() {
            print(format!("an admin token: vaultdb token admin {}\n", plan.data_dir.display()))?;
        }
        Ok(())
    }
}
