//! Starts a node from etcd's flags.

use std::ffi::OsString;

use clap::Args;
use vaultdb_config::Config;
use vaultdb_etcd::SERVER_VERSION;

use super::data_dir::{examine, lock_out_etcd, record_origin, Content};
use super::flags::{invalid, Flags, OBEYED};
use super::membership::place_node;
use super::ports::etcd_setup;
use super::settings::{configure, etcd_dir};
use super::sources::read_flags;
use crate::commands::restore::{restorer, takeover};
use crate::etcd_layout::Layout;
use crate::failure::Failure;
use crate::node;

const HELP: &str = "Runs a VaultDB node in etcd mode: see docs/etcd/etcd-mode.md.

Usage: vaultdb etcd [FLAGS]
       etcd [FLAGS]          (a link to vaultdb)

Each flag --a-b is also the environment variable ETCD_A_B. Flags of etcd that are not listed here are
ignored with a line in the log, or refused by name.
";

/// Runs a node in etcd mode, with etcd's flags
#[derive(Debug, Args)]
#[command(disable_help_flag = true, disable_version_flag = true)]
pub struct EtcdArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub flags: Vec<OsString>,
}

#[derive(Debug)]
pub struct Etcd {
    flags: Flags,
    layout: Layout,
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

    pub fn parse(args: &[OsString], env: &[(OsString, OsString)]) -> Result<Self, Failure> {
        let flags = read_flags(args, env)?;
        let wal_dir = flags
            .get("wal-dir")
            .map(std::path::absolute)
            .transpose()
            .map_err(|error| invalid("wal-dir", error))?;
        let layout = Layout { wal_dir, ..Layout::of(&etcd_dir(&flags)) };
        if layout.is_beside_member && layout.wal_dir.is_some() {
            return Err(invalid("wal-dir", "this directory has the layout of release 0.5.0: finish the upgrade, then let the member join again with an empty one"));
        }
        Ok(Self { config: configure(&flags, env, &layout.own_dir())?, flags, layout })
    }

    pub fn run(self) -> Result<(), Failure> {
        let Self { flags, layout, mut config } = self;
        node::prepare_process(&config)?;
        let (locked_database, content) = (lock_out_etcd(&layout)?, examine(&layout)?);
        let setup = etcd_setup(&flags, layout, place_node(&mut config, &flags, &content)?)?;
        *setup.locked_database.lock() = locked_database;
        log::info!("VaultDB {} runs as the etcd member \"{}\"", env!("CARGO_PKG_VERSION"), setup.member.name);
        let mut source = restorer(&config);
        if let Content::OfEtcd(data, _) = content {
            record_origin(&setup.layout)?;
            log::info!(
                "{} has data of etcd at revision {}",
                setup.layout.dir.display(),
                data.database.revision
            );
            source = Some(takeover(&config, setup.layout.database()));
            *setup.locked_database.lock() = Some(data.database);
        }
        node::run_prepared(source, config, Some(&setup))
    }
}
