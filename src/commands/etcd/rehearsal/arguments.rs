//! The options of a rehearsal. They may stand anywhere among etcd's flags, and no configuration file replaces them.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, Parser};

use crate::commands::etcd_access::EtcdAccess;
use crate::failure::Failure;

const DRY_RUN: &str = "dry-run";
const AFTER_HELP: &str = "\
Run it on every member, with that member's flags, variables, user and working directory.
Without --etcd-ca, it connects with the member's --trusted-ca-file, --cert-file and --key-file.

Exit codes: 0 go, 1 no go, 2 wrong options.";

/// Rehearses the takeover beside the running etcd, and changes nothing
#[derive(Debug, Parser)]
#[command(no_binary_name = true, override_usage = "vaultdb etcd --dry-run [OPTIONS] [ETCD'S FLAGS]", after_help = AFTER_HELP)]
pub struct RehearsalArgs {
    /// Only check, and start no node
    #[arg(long)]
    dry_run: bool,
    /// Where to convert a snapshot; needs three times the size of the database [default: TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    pub scratch_dir: Option<PathBuf>,
    #[command(flatten)]
    pub access: EtcdAccess,
    /// etcd: a file with a token, such as a JWT, in the place of a user
    #[arg(long, value_name = "FILE", conflicts_with = "etcd_user")]
    pub etcd_token_file: Option<PathBuf>,
}

impl RehearsalArgs {
    /// Also returns etcd's flags. Returns `None` if the arguments ask for no rehearsal.
    pub fn split(all: &[OsString]) -> Result<Option<(Self, Vec<OsString>)>, Failure> {
        if !all.iter().filter_map(split_flag).any(|(name, _)| name == DRY_RUN) {
            return Ok(None);
        }
        let mut command = Self::command();
        // This adds --help.
        command.build();
        let mut own: Vec<OsString> = Vec::new();
        let mut of_etcd = Vec::new();
        let mut all = all.iter();
        while let Some(arg) = all.next() {
            let (name, value) = split_flag(arg).unwrap_or_default();
            let Some(option) = command.get_arguments().find(|option| option.get_long() == Some(name)) else {
                of_etcd.push(arg.clone());
                continue;
            };
            own.push(value.map_or(format!("--{name}"), |value| format!("--{name}={value}")).into());
            if value.is_none() && option.get_action().takes_values() {
                own.extend(all.next().cloned());
            }
        }
        let args = Self::try_parse_from(own).map_err(|error| {
            // The exit code must be right even if nobody reads the text.
            let _ = error.print();
            Failure::Exit(error.exit_code())
        })?;
        Ok(Some((args, of_etcd)))
    }
}

/// Returns the name, and the value after `=`. As in Go, a flag has one dash or two.
fn split_flag(arg: &OsString) -> Option<(&str, Option<&str>)> {
    let word = arg.to_str()?.strip_prefix('-')?.trim_start_matches('-');
    Some(word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value))))
}
