//! Starts a node from etcd's flags.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use vaultdb_config::Config;
use vaultdb_consensus::bootstrap::Restorer;
use vaultdb_consensus::offline::Survivor;
use vaultdb_etcd::SERVER_VERSION;
use vaultdb_etcd_data::DataDirectory;
use vaultdb_kv::ClusterSecrets;

use super::data_dir::{examine, record_origin, Content};
use super::flags::{Flags, OBEYED};
use super::membership::place_node;
use super::ports::etcd_mode;
use super::settings::{configure, etcd_dir};
use super::sources::read_flags;
use crate::commands::restore::restorer;
use crate::data_dir_lock::DataDirLock;
use crate::etcd_mode::own_dir;
use crate::failure::Failure;
use crate::memory::Memory;
use crate::node;
use crate::node_options::{log_options, member_addr, store_options};

const HELP: &str = "Runs a VaultDB node in etcd's place: see docs/replace-etcd.md.

Usage: vaultdb etcd [FLAGS]
       etcd [FLAGS]          (a link to vaultdb)

Each flag --a-b is also the variable ETCD_A_B. Flags of etcd that are not listed here are
ignored with a line in the log, or refused by name.
";

/// Runs a node in etcd's place, with etcd's flags
#[derive(Debug, Args)]
#[command(disable_help_flag = true, disable_version_flag = true)]
pub struct EtcdArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub flags: Vec<OsString>,
}

#[derive(Debug)]
pub struct Etcd {
    flags: Flags,
    dir: PathBuf,
    config: Config,
}

impl Etcd {
    /// The text that the arguments ask for instead of a node.
    pub fn text(args: &[OsString]) -> Option<String> {
        args.iter().find_map(|arg| match arg.to_str()?.strip_prefix('-')?.trim_start_matches('-') {
            // Programs that install etcd read the first line.
            "version" => Some(format!(
                "etcd Version: {SERVER_VERSION}\nVaultDB Version: {}",
                env!("CARGO_PKG_VERSION")
            )),
            "help" | "h" => {
                let flags = OBEYED.split(' ').map(|name| format!("\n  --{}", name.trim_end_matches('?')));
                Some(flags.fold(HELP.to_owned(), |text, line| text + &line))
            }
            _ => None,
        })
    }

    /// # Errors
    /// [`Failure::Usage`].
    pub fn parse(args: &[OsString], env: &[(OsString, OsString)]) -> Result<Self, Failure> {
        let flags = read_flags(args, env)?;
        let dir = etcd_dir(&flags);
        Ok(Self { config: configure(&flags, env, &own_dir(&dir))?, flags, dir })
    }

    /// # Errors
    /// [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let Self { flags, dir, mut config } = self;
        node::prepare_process(&config)?;
        let content = examine(&dir)?;
        let mode = etcd_mode(&flags, place_node(&mut config, &flags, &content)?)?;
        log::info!("VaultDB {} runs as the etcd member \"{}\"", env!("CARGO_PKG_VERSION"), mode.member.name);
        let restorer = match content {
            Content::OfEtcd(data) => take_over(&dir, &config, *data)?,
            Content::OfMember(_) if flags.has("force-new-cluster") => {
                force_new_cluster(config.clone()).map(|()| None)?
            }
            Content::OfMember(_) | Content::Nothing => None,
        };
        node::run_prepared(restorer, config, Some(&mode))
    }
}

/// `None` for a learner, which gets the data from the voters.
fn take_over(dir: &Path, config: &Config, data: DataDirectory) -> Result<Option<Arc<dyn Restorer>>, Failure> {
    let _lock = DataDirLock::pin(&mut config.data_dir.clone())?;
    record_origin(dir)?;
    log::info!("{} has data of etcd at revision {}", dir.display(), data.database.revision);
    // Clients keep their revisions, because etcd has stopped and can use no further one.
    let inner = restorer(&Config { restore_from: Some(dir.into()), ..config.clone() }, Some(0));
    let ranked = inner.filter(|_| !config.learner).map(|inner| Ranked { inner, data });
    Ok(ranked.map(|ranked| Arc::new(ranked) as _))
}

/// Members of etcd that were stopped one after the other have applied more or less of their log.
#[derive(Debug)]
struct Ranked {
    inner: Arc<dyn Restorer>,
    /// Keeps etcd from starting in the directory.
    data: DataDirectory,
}

impl Restorer for Ranked {
    fn restore(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<(), String> {
        self.inner.restore(dir, secrets)
    }

    fn rank(&self) -> u64 {
        self.data.database.consistent_index
    }
}

/// Does what `vaultdb recover` does. The flag often stays for later starts, so a node that is alone changes nothing.
fn force_new_cluster(mut config: Config) -> Result<(), Failure> {
    let shares = Memory::of(&config)?.shares;
    let _lock = DataDirLock::pin(&mut config.data_dir)?;
    let survivor =
        Survivor::open(&config.data_dir, &config.id, store_options(&shares), log_options(&config, &shares))?;
    if survivor.facts().members.len() > 1 || survivor.facts().begun.is_some() {
        let cluster_id = survivor.force_new_cluster(&member_addr(&config), None)?;
        log::warn!("this node is now the only member of the new cluster {cluster_id}; writes that it had not received are lost");
    }
    Ok(())
}
