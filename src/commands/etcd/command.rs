//! Chooses what `vaultdb etcd` does: print a text, rehearse a takeover, or start a node.

use std::ffi::OsString;

use clap::Args;
use vaultdb_etcd::SERVER_VERSION;

use super::flags::OBEYED;
use super::rehearsal::{rehearse, RehearsalArgs};
use super::start::Start;
use crate::commands::output::print;
use crate::failure::Failure;

const HELP: &str = "Runs a VaultDB node in etcd mode: see docs/etcd/etcd-mode.md.

Usage: vaultdb etcd [FLAGS]
       etcd [FLAGS]          (a link to vaultdb)
       vaultdb etcd --dry-run [OPTIONS] [FLAGS]

--dry-run rehearses the takeover beside the running etcd, and changes nothing. It exits with 0 for go,
and with 1 for no go. `vaultdb etcd --dry-run --help` lists its options.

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

impl EtcdArgs {
    pub fn run(self, env: &[(OsString, OsString)]) -> Result<(), Failure> {
        if let Some((args, flags)) = RehearsalArgs::split(&self.flags)? {
            return rehearse(args, &flags, env);
        }
        match text(&self.flags) {
            Some(text) => print(text + "\n"),
            None => Start::parse(&self.flags, env)?.run(),
        }
    }
}

/// The text that the arguments ask for instead of a node.
fn text(args: &[OsString]) -> Option<String> {
    // A first argument without a dash is one of etcd's other commands, for which there is no help.
    args.first()?.to_str()?.strip_prefix('-')?;
    args.iter().find_map(|arg| match arg.to_str()?.strip_prefix('-')?.trim_start_matches('-') {
        // Programs that install etcd read the first line.
        "version" => {
            Some(format!("etcd Version: {SERVER_VERSION}\nVaultDB Version: {}", env!("CARGO_PKG_VERSION")))
        }
        "help" | "h" => {
            let flags = OBEYED.split(' ').map(|name| format!("\n  --{}", name.trim_end_matches('?')));
            Some(flags.fold(HELP.to_owned(), |text, line| text + &line))
        }
        _ => None,
    })
}
