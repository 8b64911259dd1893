//! Lists the commands in groups for `vaultdb --help`. clap itself has only one heading for all of them.

const GROUPS: [(&str, &[&str]); 8] = [
    ("keys", &["get", "put", "incr", "del", "ls", "grep", "cp", "mv", "txn", "du", "import", "export"]),
    ("watches, locks and programs", &["watch", "run", "lock", "lease"]),
    ("history", &["history", "log", "diff", "undo", "compact"]),
    ("nodes", &["dev", "etcd", "probe"]),
    ("the cluster", &["status", "top", "members", "leader", "config", "quota", "follow", "bench"]),
    ("access", &["token", "user", "role"]),
    ("backup and repair", &["backup", "restore", "check", "recover"]),
    ("this program", &["version", "completions", "man"]),
];

pub fn with_grouped_commands(root: clap::Command) -> clap::Command {
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (subject, names) in GROUPS {
        template += &format!("\nCommands for {subject}:\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {:width$}  {about}\n", command.get_name());
        }
    }
    template += &format!("  {:width$}  Explains a command, as in `vaultdb help get`\n", "help");
    root.help_template(template + "\nArguments:\n{positionals}\n\nOptions:\n{options}{after-help}")
}
