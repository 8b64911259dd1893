//! `vaultdb restore`: a new data directory from a backup.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use clap::Parser;
use vaultdb_consensus::offline::{restore, RestorePlan};

use crate::commands::backup::describe;
use crate::commands::block_on::block_on;
use crate::commands::new_cluster_args::{NewCluster, NewClusterArgs};
use crate::commands::output::print;
use crate::commands::progress;
use crate::data_dir_lock::DataDirLock;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate, take_stdin};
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
    /// The backup; - is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    cluster: NewClusterArgs,
}

impl RestoreArgs {
    /// # Errors
    /// [`Failure::Usage`].
    pub fn check(self, env: Vec<(OsString, OsString)>) -> Result<Restore, Failure> {
        let file = locate(&self.file).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Restore { file, cluster: self.cluster.check(env)? })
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
        let copy = is_standard_stream(&file).then(|| copy_stdin(&config.data_dir)).transpose()?;
        let (backup, source) = match &copy {
            Some(copy) => (format!("/proc/self/fd/{}", copy.as_raw_fd()).into(), "standard input".to_owned()),
            None => (file.clone(), file.display().to_string()),
        };
        let plan = RestorePlan {
            backup,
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
        });
        let restored = restored.map_err(|error| match Failure::from(error) {
            Failure::Other(reason) => {
                Failure::Other(reason.replace(&*plan.backup.to_string_lossy(), &source))
            }
            failure => failure,
        })?;
        // The node would refuse to start on a public address: it belongs to a cluster now, and that had no security.
        let secrets = mode.obtain_secrets(&config);
        let secrets =
            block_on(async { secrets.await.map_err(|failure| Failure::Other(failure.to_string())) })?;
        print(format!(
            "{} is restored from {source}\n{}new cluster_id: {}\nrevisions continue from: {}\n",
            plan.data_dir.display(),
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

/// A backup is read twice, to verify it first. The copy has no name, so even a crash leaves the directory empty.
fn copy_stdin(data_dir: &Path) -> Result<File, Failure> {
    let mut stdin = take_stdin().map_err(|error| Failure::usage(error.to_string()))?;
    if stdin.is_terminal() {
        return Err(Failure::usage("standard input is a terminal: pipe a backup into it, or give its file"));
    }
    let copy =
        tempfile::tempfile_in(data_dir).and_then(|mut copy| io::copy(&mut stdin, &mut copy).map(|_| copy));
    copy.map_err(|error| {
        Failure::Other(format!("cannot copy standard input to {}: {error}", data_dir.display()))
    })
}
