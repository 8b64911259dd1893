//! From the command line to one command.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use vaultdb_config::Config;

use crate::commands::access::token::TokenArgs;
use crate::commands::arguments::{
    move_command_first, refuse_unknown_command, split_prefix_switch, with_two_dashes,
};
use crate::commands::backup::BackupArgs;
use crate::commands::block_on::block_on;
use crate::commands::client_command::ClientCommand;
use crate::commands::cluster::bench::BenchArgs;
use crate::commands::cluster::check::Check;
use crate::commands::cluster::dev::Dev;
use crate::commands::cluster::probe::ProbeArgs;
use crate::commands::cluster::recover::RecoverArgs;
use crate::commands::etcd::EtcdArgs;
use crate::commands::help::{node_help, with_overview};
use crate::commands::node_args::NodeArgs;
use crate::commands::output::print;
use crate::commands::restore::{restorer, RestoreArgs};
use crate::failure::Failure;
use crate::input_file::locate;
use crate::node;

const USAGE: &str = "vaultdb -id NAME [FLAGS] <data-dir>\n       vaultdb <COMMAND> [FLAGS]";

/// A strongly consistent key-value store. Without a command, runs a node.
#[derive(Debug, Parser)]
#[command(name = "vaultdb", bin_name = "vaultdb", version, propagate_version = true)]
#[command(override_usage = USAGE, args_conflicts_with_subcommands = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<CommandArgs>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Subcommand)]
pub enum CommandArgs {
    Dev(Dev),
    #[command(flatten)]
    Client(Box<ClientCommand>),
    Token(TokenArgs),
    Backup(BackupArgs),
    Restore(RestoreArgs),
    Check(Check),
    Recover(RecoverArgs),
    Etcd(EtcdArgs),
    Probe(ProbeArgs),
    Bench(BenchArgs),
    /// Prints the version.
    Version,
    /// Prints the completion script for a shell.
    Completions {
        shell: Shell,
    },
    /// Writes the man pages to a directory.
    Man {
        dir: PathBuf,
    },
}

#[derive(Debug)]
pub enum Command {
    RunNode(Box<Config>),
    /// A command with the environment variables.
    Named(Box<CommandArgs>, Vec<(OsString, OsString)>),
    /// Help or version.
    Print(String),
}

impl Command {
    /// Reads the command line, of which the first argument is the program. Starts nothing.
    pub fn parse(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Failure> {
        let (mut args, env): (_, Vec<_>) = (args.into_iter(), env.into_iter().collect());
        if args.next().is_some_and(|program| Path::new(&program).ends_with("etcd")) {
            return Ok(Command::Named(CommandArgs::Etcd(EtcdArgs { flags: args.collect() }).into(), env));
        }
        let root = CommandLine::command();
        let mut args = with_two_dashes(&root, args);
        if let Some(help) = node_help(&root, &args) {
            return Ok(Command::Print(help));
        }
        let name = move_command_first(&root, &mut args);
        refuse_unknown_command(&root, &args, &env)?;
        split_prefix_switch(&root, &mut args);
        args.insert(0, root.get_name().into());
        let matches = with_overview(root).try_get_matches_from(args);
        match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
            Ok(CommandLine { command: Some(command), .. }) => Ok(Command::Named(command.into(), env)),
            Ok(CommandLine { command: None, node }) => Ok(Command::RunNode(Box::new(node.config(env)?))),
            Err(error) => help_or_mistake(&error, &name),
        }
    }

    pub fn has_etcd_flags(&self) -> bool {
        matches!(self, Command::Named(args, _) if matches!(**args, CommandArgs::Etcd(_)))
    }

    pub fn runs_user_program(&self) -> bool {
        let Command::Named(args, _) = self else { return false };
        matches!(&**args, CommandArgs::Client(command) if command.runs_user_program())
    }

    pub fn run(self) -> Result<(), Failure> {
        match self {
            Command::RunNode(config) => node::run(restorer(&config), *config),
            Command::Named(args, env) => args.run(env),
            Command::Print(text) => print(format!("{}\n", text.trim_end())),
        }
    }
}

impl CommandArgs {
    fn run(self, env: Vec<(OsString, OsString)>) -> Result<(), Failure> {
        match self {
            Self::Dev(dev) => dev.run(),
            Self::Client(command) => command.cluster(&env).and_then(|cluster| command.run(&cluster)),
            Self::Token(args) => block_on(args.run(&env)),
            Self::Backup(args) => args.check(&env).map_err(Failure::usage)?.run(),
            Self::Restore(args) => args.run(env),
            Self::Check(check) => check.run(),
            Self::Recover(args) => args.run(env),
            Self::Etcd(args) => args.run(&env),
            Self::Probe(args) => args.check(&env)?.run(),
            Self::Bench(args) => args.plan(&env).map_err(Failure::usage)?.run(),
            Self::Version => print(CommandLine::command().render_version()),
            Self::Completions { shell } => Command::Print(completions(CommandLine::command(), shell)).run(),
            Self::Man { dir } => write_man_pages(CommandLine::command(), &dir),
        }
    }
}

fn help_or_mistake(error: &clap::Error, command: &str) -> Result<Command, Failure> {
    let text = match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
        // clap takes any word after the data directory for a command.
        (ErrorKind::ArgumentConflict, Some(word)) => format!("unexpected argument '{word}' found"),
        _ => error.render().to_string(),
    };
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return Ok(Command::Print(text));
    }
    // The tips, the usage and a pointer to the help follow in paragraphs of their own.
    let what = text.split("\n\n").next().unwrap_or_default();
    let what = what.strip_prefix("error: ").unwrap_or(what);
    let help = match command {
        "vaultdb" => "vaultdb help node".to_owned(),
        _ => format!("{command} --help"),
    };
    Err(Failure::usage(format!("{what} (see {help})")))
}

fn completions(mut root: clap::Command, shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "vaultdb", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Writes `vaultdb.1`, and a page such as `vaultdb-backup-save.1` for each command.
fn write_man_pages(root: clap::Command, dir: &Path) -> Result<(), Failure> {
    // Unlike the data of a node, they are for all users.
    rustix::process::umask(rustix::fs::Mode::WGRP | rustix::fs::Mode::WOTH);
    let written = locate(dir)
        .and_then(|dir| fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(root, &dir)));
    written.map_err(|error| Failure::Other(format!("cannot write to {}: {error}", dir.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    fn parse_line(args: &[&str], env: &[(&str, &str)]) -> Result<Command, Failure> {
        let args = ["vaultdb"].iter().chain(args).map(OsString::from);
        Command::parse(args, env.iter().map(|(name, value)| (name.into(), value.into())))
    }

    fn config(args: &[&str]) -> Config {
        match parse_line(args, &[]).expect("valid arguments") {
            Command::RunNode(config) => *config,
            other => panic!("not a run: {other:?}"),
        }
    }

    /// Checks the flags as the command would, but runs nothing.
    fn check(command: Command) -> Result<(), Failure> {
        let Command::Named(args, env) = command else { return Ok(()) };
        match *args {
            CommandArgs::Client(command) => command.cluster(&env).map(drop),
            CommandArgs::Probe(args) => args.check(&env).map(drop),
            CommandArgs::Bench(args) => args.plan(&env).map(drop).map_err(Failure::usage),
            _ => Ok(()),
        }
    }

    fn refused(args: &[&str], env: &[(&str, &str)]) -> String {
        let line = parse_line(args, env).and_then(check).expect_err("must be refused").to_string();
        assert!(!line.contains('\n'), "{line}");
        line
    }

    /// The README's commands work as it prints them, and as well with two dashes or `=`.
    #[test]
    fn one_dash_and_two_are_one() {
        let one =
            ["-id", "node1", "-haddr", "localhost:11001", "-raddr", "localhost:12001", "-join", ":11000"];
        let first = config(&[&one[..], &["-inmem", "/d"]].concat());
        assert_eq!(first.join, ["localhost:11000"]);
        assert!(first.inmem);
        let two: Vec<String> = one
            .chunks(2)
            .flat_map(|pair| [format!("-{}={}", pair[0], pair[1])])
            .chain(["--inmem=true".into(), "/d".into()])
            .collect();
        assert_eq!(config(&two.iter().map(String::as_str).collect::<Vec<_>>()), first);
        assert_eq!(config(&["-id=node1", "/d"]), config(&["--id", "node1", "/d"]));
    }

    #[test]
    fn defaults_and_positions() {
        let config = config(&["/d", "-id", "n"]);
        assert_eq!((config.haddr.as_str(), config.raddr.as_str()), ("localhost:11000", "localhost:12000"));
        assert!(config.join.is_empty() && !config.inmem && !config.enable_fault_injection);
    }

    /// Off unless asked for, and written as people write times.
    #[test]
    fn membership_flags() {
        let plain = config(&["-id", "n", "/d"]);
        assert_eq!((plain.learner, plain.raft.autopilot.dead_member_timeout_ms), (false, 0));
        let set = config(&["-id", "n", "-learner", "-dead-member-timeout", "10m", "/d"]);
        assert_eq!((set.learner, set.raft.autopilot.dead_member_timeout_ms), (true, 600_000));
        let off = config(&["-id", "n", "--learner=false", "--dead-member-timeout=0", "/d"]);
        assert_eq!((off.learner, off.raft.autopilot.dead_member_timeout_ms), (false, 0));
    }

    #[test]
    fn lists_may_be_repeated() {
        assert_eq!(
            config(&["-id", "n", "-join", "a:1,b:2", "--join", ":3", "/d"]).join,
            ["a:1", "b:2", "localhost:3"]
        );
        let hosts = config(&["-id", "n", "-allowed-host", "a,b", "--allowed-host=c", "/d"]).allowed_hosts;
        assert_eq!(hosts, ["a", "b", "c"]);
    }

    #[test]
    fn help_and_version_are_answers() {
        for args in [["-h"], ["--help"], ["-help"], ["-V"], ["--version"], ["-version"]] {
            assert!(matches!(parse_line(&args, &[]), Ok(Command::Print(_))), "{args:?}");
        }
        let Ok(Command::Print(help)) = parse_line(&["help", "node"], &[]) else { panic!("no help") };
        for flag in ["--id", "--haddr", "--raddr", "--join", "--inmem", "--advertise-haddr", "--config"] {
            assert!(help.contains(flag), "{flag}");
        }
    }

    #[test]
    fn the_help_has_each_command_once_on_one_screen() {
        let Ok(Command::Print(help)) = parse_line(&["--help"], &[]) else { panic!("no help") };
        assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80), "{help}");
        let groups = help.lines().filter_map(|line| line.strip_prefix("  ")?.split_once(':'));
        let mut listed = Vec::from_iter(groups.flat_map(|(_, names)| names.split_whitespace()));
        let root = CommandLine::command();
        let mut names = Vec::from_iter(root.get_subcommands().map(clap::Command::get_name));
        listed.sort_unstable();
        names.sort_unstable();
        assert_eq!(listed, names);
    }

    #[test]
    fn a_guessed_command_does_not_replace_the_directory_of_the_settings() {
        let settings = [("VAULTDB_DATA_DIR", "/d")];
        for word in ["server", "agent", "start", "serve"] {
            for args in [[word, "-id", "n"], ["-id", "n", word]] {
                assert!(refused(&args, &settings).contains("the settings name \"/d\""), "{args:?}");
                assert!(config(&args).notices.concat().contains(&format!("./{word}")), "{args:?}");
            }
            assert!(parse_line(&["-id", "n", &format!("./{word}")], &settings).is_ok());
            assert!(parse_line(&["-id", "n", word], &[("VAULTDB_DATA_DIR", &format!("./{word}"))]).is_ok());
        }
    }

    #[test]
    fn a_command_and_a_data_directory_of_its_name() {
        assert!(matches!(parse_line(&["probe"], &[]), Ok(Command::Named(..))));
        assert!(matches!(parse_line(&["probe", "--help"], &[]), Ok(Command::Print(_))));
        assert!(matches!(parse_line(&["-id", "n", "./probe"], &[]), Ok(Command::RunNode(_))));
        assert!(refused(&["histroy", "k"], &[]).contains("did you mean \"history\"?"));
    }

    /// A flag that was ignored would send the request to another cluster.
    #[test]
    fn client_flags_count_before_and_after_an_action() {
        for action in [
            ["members", "remove", "n"],
            ["leader", "move", "n"],
            ["lease", "revoke", "1"],
            ["follow", "promote", "--force"],
        ] {
            for at in 0..=action.len() {
                for flag in ["--endpoints", "--tls-ca", "--token-file"] {
                    let args = [&action[..at], &[flag, "x"], &action[at..]].concat();
                    assert!(refused(&args, &[]).starts_with(&format!("flag {flag}: ")), "{args:?}");
                }
            }
        }
    }

    #[test]
    fn help_explains_a_command() {
        CommandLine::command().debug_assert();
        for (args, usage) in [
            (&["help"][..], "Usage: vaultdb -id NAME"),
            (&["help", "backup"], "Usage: vaultdb backup <COMMAND>"),
            (&["help", "backup", "save"], "Usage: vaultdb backup save"),
            (&["help", "restore"], "Usage: vaultdb restore <FILE>"),
        ] {
            let help = parse_line(args, &[]);
            assert!(matches!(&help, Ok(Command::Print(text)) if text.contains(usage)), "{help:?}");
        }
        assert!(refused(&["backup"], &[]).contains("save, verify"));
    }

    #[test]
    fn a_misspelt_command_is_not_a_data_directory() {
        let named = [("VAULTDB_ID", "n")];
        for env in [&[][..], &named] {
            for args in [&["bakcup"][..], &["Backup", "save", "f"], &["--tls-ca", "f", "backups"]] {
                assert!(refused(args, env).contains("did you mean \"backup\"?"), "{args:?}");
            }
        }
        assert!(refused(&["frobnicate"], &[]).starts_with("unknown command \"frobnicate\""));
        for args in [&["volume"][..], &["./bakcup"], &["backups", "-id", "n"], &["-id", "n", "backup"]] {
            assert!(matches!(parse_line(args, &named), Ok(Command::RunNode(_))), "{args:?}");
        }
    }

    #[test]
    fn client_flags_may_come_before_the_command() {
        for args in [&["--endpoints", "x", "lease", "list"][..], &["-endpoints=x", "lease", "list"]] {
            assert!(refused(args, &[]).starts_with("flag --endpoints: "), "{args:?}");
        }
        assert!(refused(&["--endpoints"], &[]).contains("--endpoints"));
    }

    /// Every mistake is one line that names the place and the value.
    #[test]
    fn mistakes_are_one_line() {
        let cases: &[(&[&str], &str)] = &[
            (&["/d"], "the node's name is missing"),
            (&["-id", "n"], "the data directory is missing"),
            (&["-id", "a b", "/d"], "flag --id: \"a b\" is not a node name"),
            (&["-id", "", "/d"], "flag --id: \"\" is not a node name"),
            (&["-id", "n", "-haddr", "x", "/d"], "flag --haddr: \"x\" is not an address"),
            (&["-id", "n", "-raddr", "h:0", "/d"], "flag --raddr: \"h:0\" is not an address"),
            (&["-id", "n", "-join", "h", "/d"], "flag --join: \"h\" is not an address"),
            (&["-id", "n", "--allowed-host", "h:1", "/d"], "flag --allowed-host: \"h:1\" is not a host name"),
            (&["-id", "n", "-inmem=maybe", "/d"], "flag --inmem: \"maybe\" is not true or false"),
            (&["-id", "n", "--read-consistency", "x", "/d"], "flag --read-consistency: \"x\" is not"),
            (
                &["-id", "n", "--dead-member-timeout", "soon", "/d"],
                "flag --dead-member-timeout: \"soon\" is not a time from 0 to",
            ),
            (
                &["-id", "n", "--dead-member-timeout", "1s", "/d"],
                "flag --dead-member-timeout: 1000 is less than 5 times election_timeout_ms_max",
            ),
            (&["--join-token=a", "--join-token-file=b"], "the argument '--join-token <TOKEN>' cannot"),
            (&["-id", "n", ""], "argument <data-dir>: \"\" is not a path"),
            (&["-id", "n", "--config", "/no/such", "/d"], "flag --config: cannot read \"/no/such\""),
            (&["-id", "n", "-wrong", "/d"], "unexpected argument '--wrong' found (see"),
            (&["-id", "n", "/d", "/e"], "unexpected argument '/e' found (see"),
            (&["-id"], "a value is required for '--id <NAME>' but none was supplied (see"),
            (&["-id", "a", "-id", "b", "/d"], "the argument '--id <NAME>' cannot be used multiple"),
            (&["-id", "n", "-x\ny", "/d"], "unexpected argument '--x y' found (see"),
            (&["probe", "--timeout", "2"], "flag --timeout: \"2\" has no unit"),
            (&["probe", "--timeout", "0s"], "flag --timeout: it must be more than 0"),
            (&["bench", "--rate", "0"], "flag --rate: it must be 1 to"),
            (&["bench", "--duration", "5"], "invalid value '5' for '--duration <DURATION>': \"5\" has"),
            (&["bench", "--url", "x"], "unexpected argument '--url' found (see vaultdb bench --help)"),
            (&["probe", "--url", "https://h"], "flag --url: \"https://h\" does not begin with http://"),
        ];
        for (args, expected) in cases {
            let line = refused(args, &[]);
            assert!(line.starts_with(expected), "{args:?}: {line}");
        }
        let line = refused(&["-id", "n", "/d"], &[("VAULTDB_HADDR", "x")]);
        assert!(line.starts_with("variable VAULTDB_HADDR: \"x\" is not an address"), "{line}");
        let line = refused(&["-id", "n", "/d"], &[("VAULTDB_CONFIG", "/no/such")]);
        assert!(line.starts_with("variable VAULTDB_CONFIG: cannot read"), "{line}");
    }

    #[test]
    fn a_data_directory_may_be_any_bytes() {
        let raw = OsString::from_vec(vec![b'/', 0xff]);
        let args = ["vaultdb", "-id", "n"].iter().map(OsString::from).chain([raw.clone()]);
        let Ok(Command::RunNode(config)) = Command::parse(args, []) else { panic!("refused") };
        assert_eq!(config.data_dir.as_os_str(), raw);
    }
}
