//! Tells a command from a data directory of the same name.
//!
//! Invariant: a command line that started a node in release 0.3.0 or later still does, although later commands have taken more names.

use std::ffi::OsString;
use std::path::Path;

use clap::Parser;

use crate::commands::node_args::{variable, NodeArgs};

const LATER_COMMANDS: [&str; 18] = [
    "check", "config", "cp", "du", "etcd", "follow", "grep", "history", "incr", "leader", "lease", "log",
    "mv", "quota", "role", "run", "top", "user",
];

#[derive(Parser)]
struct NodeLine {
    #[command(flatten)]
    node: NodeArgs,
}

fn parse(args: &[OsString]) -> Option<NodeArgs> {
    NodeLine::try_parse_from(["vaultdb".into()].iter().chain(args)).ok().map(|line| line.node)
}

fn has_node_variable(env: &[(OsString, OsString)]) -> bool {
    variable(env, "VAULTDB_ID").or(variable(env, "VAULTDB_CONFIG")).is_some()
}

/// The arguments of a node, if they begin with a data directory that has the name of a later command.
pub fn node_in_directory(args: &[OsString], env: &[(OsString, OsString)]) -> Option<NodeArgs> {
    let word = args.first().filter(|word| LATER_COMMANDS.iter().any(|name| word == name))?;
    let node = parse(args)?;
    let mut flags = args.iter().filter_map(|arg| arg.to_str()?.strip_prefix("--")?.split('=').next());
    let has_node_flag = flags.any(|flag| flag != "tls-ca");
    // Commands are also run with the variables of a node, as in its container. Those then name its directory.
    let has_other_directory = || parse(&[]).is_some_and(|node| node.config(env.to_vec()).is_ok());
    let is_node =
        has_node_flag || (has_node_variable(env) && (Path::new(word).is_dir() || !has_other_directory()));
    is_node.then_some(node)
}

/// The commands of which a word may be a misspelling. With the variables of a node, `db` is its directory, and no slip for `du`.
pub fn suggested_commands(root: &clap::Command, env: &[(OsString, OsString)]) -> clap::Command {
    let is_suggested =
        |command: &&clap::Command| !has_node_variable(env) || !LATER_COMMANDS.contains(&command.get_name());
    clap::Command::new("vaultdb").subcommands(root.get_subcommands().filter(is_suggested).cloned())
}
