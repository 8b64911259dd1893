//! The two help texts of `vaultdb` itself: an overview that fits on one screen, and the flags of a node.
//!
//! clap would print both as one text, with a line for each command.

use std::ffi::OsString;

const GROUPS: [(&str, &[&str]); 8] = [
    ("keys", &["get", "put", "incr", "del", "ls", "grep", "cp", "mv", "txn", "du", "import", "export"]),
    ("programs", &["watch", "run", "lock", "lease"]),
    ("history", &["history", "log", "diff", "undo", "compact"]),
    ("nodes", &["dev", "etcd", "probe"]),
    ("cluster", &["status", "top", "members", "leader", "config", "quota", "follow", "bench"]),
    ("access", &["token", "user", "role"]),
    ("recovery", &["backup", "restore", "check", "recover"]),
    ("other", &["version", "completions", "man"]),
];

const FIRST_STEPS: &str = "\
To begin:
  vaultdb dev          starts a node with temporary data
  vaultdb help get     explains a command, here `get`
  vaultdb help node    lists the flags of a node";

const NODE_TEMPLATE: &str = "\
Runs a node.

Usage: vaultdb -id NAME [FLAGS] <data-dir>

Arguments:
{positionals}

Options:
{options}{after-help}";

/// Returns the flags of a node if the arguments are `help node`. That is no command, because `node` is a common name of a data directory.
pub fn node_help(root: &clap::Command, args: &[OsString]) -> Option<String> {
    (args == ["help", "node"]).then(|| root.clone().help_template(NODE_TEMPLATE).render_help().to_string())
}

/// Makes the overview the help of `root`.
pub fn with_overview(root: clap::Command) -> clap::Command {
    let groups =
        GROUPS.map(|(subject, names)| format!("  {:10} {}\n", format!("{subject}:"), names.join(" ")));
    let groups = groups.concat();
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n{groups}\n{FIRST_STEPS}"
    ))
}
