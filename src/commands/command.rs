//! From the command line to one command.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::error::ErrorKind;
use clap::Parser;
use vaultdb_config::Config;

use crate::commands::backup::{Backup, BackupArgs};
use crate::commands::bench::{Bench, BenchArgs};
use crate::commands::dev::Dev;
use crate::commands::node_args::NodeArgs;
use crate::commands::probe::{Probe, ProbeArgs};
use crate::commands::recover::{Recover, RecoverArgs};
use crate::commands::restore::{Restore, RestoreArgs};
use crate::commands::token::{Token, TokenArgs};
use crate::failure::Failure;
use crate::node;

#[derive(Debug)]
pub enum Command {
    RunNode(Box<Config>),
    Dev(Dev),
    Probe(Probe),
    Bench(Box<Bench>),
    Backup(Backup),
    Token(Token),
    Restore(Box<Restore>),
    Recover(Box<Recover>),
    /// Help and version.
    Print(String),
}

impl Command {
    /// Reads the command line, of which the first argument is the program, and checks it. Starts nothing.
    ///
    /// # Errors
    /// [`Failure::Usage`].
    pub fn parse(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Failure> {
        let args = with_two_dashes(args);
        let env: Vec<_> = env.into_iter().collect();
        // A data directory with the name of a command is written ./probe, ./bench and so on.
        match args.get(1).and_then(|name| name.to_str()).unwrap_or_default() {
            "dev" => parse_args(&args[1..], |dev| Ok(Command::Dev(dev))),
            "probe" => parse_args(&args[1..], |probe: ProbeArgs| probe.check(&env).map(Command::Probe)),
            "bench" => parse_args(&args[1..], |bench: BenchArgs| {
                bench.plan(&env).map(|bench| Command::Bench(Box::new(bench))).map_err(Failure::usage)
            }),
            "backup" => parse_args(&args[1..], |backup: BackupArgs| {
                backup.check(&env).map(Command::Backup).map_err(Failure::usage)
            }),
            "token" => parse_args(&args[1..], |token: TokenArgs| {
                token.check(&env).map(Command::Token).map_err(Failure::usage)
            }),
            "restore" => parse_args(&args[1..], |restore: RestoreArgs| {
                restore.check(env).map(|restore| Command::Restore(Box::new(restore)))
            }),
            "recover" => parse_args(&args[1..], |recover: RecoverArgs| {
                recover.check(env).map(|recover| Command::Recover(Box::new(recover)))
            }),
            _ => parse_args(&args, |node: NodeArgs| {
                node.config(env).map(|config| Command::RunNode(Box::new(config)))
            }),
        }
    }

    /// # Errors
    /// [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        match self {
            Command::RunNode(config) => node::run(*config),
            Command::Dev(dev) => dev.run(),
            Command::Probe(probe) => probe.run(),
            Command::Bench(bench) => bench.run(),
            Command::Backup(backup) => backup.run(),
            Command::Token(token) => token.run(),
            Command::Restore(restore) => restore.run(),
            Command::Recover(recover) => recover.run(),
            Command::Print(text) => {
                // A reader that has closed its end, such as `head`, has seen enough.
                let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
                Ok(())
            }
        }
    }
}

/// Rewrites `-name` and `-name=value` with two dashes, as the flags of the seed are written with one.
/// `-h`, `-V` and everything after `--` stay.
fn with_two_dashes(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut flags_ended = false;
    let mut rewritten = Vec::new();
    for arg in args {
        let bytes = arg.as_bytes();
        flags_ended |= bytes == b"--";
        let one_dash = bytes.len() > 2 && bytes.starts_with(b"-") && !bytes.starts_with(b"--");
        if one_dash && !flags_ended {
            rewritten.push(OsString::from_vec([b"-", bytes].concat()));
        } else {
            rewritten.push(arg);
        }
    }
    rewritten
}

fn parse_args<T: Parser>(
    args: &[OsString],
    command: impl FnOnce(T) -> Result<Command, Failure>,
) -> Result<Command, Failure> {
    let error = match T::try_parse_from(args) {
        Ok(args) => return command(args),
        Err(error) => error,
    };
    let text = error.render().to_string();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return Ok(Command::Print(text));
    }
    // The tips, the usage and a pointer to the help follow in paragraphs of their own.
    let what = text.split("\n\n").next().unwrap_or_default();
    let what = what.strip_prefix("error: ").unwrap_or(what);
    Err(Failure::usage(format!("{what} (see {} --help)", T::command().get_name())))
}

#[cfg(test)]
mod tests {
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

    fn refused(args: &[&str], env: &[(&str, &str)]) -> String {
        let line = parse_line(args, env).expect_err("must be refused").to_string();
        assert!(!line.contains('\n'), "{line}");
        line
    }

    /// The seed's own commands work as it prints them, and as well with two dashes or `=`.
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
        assert_eq!((plain.learner, plain.dead_member_timeout_ms), (false, 0));
        let set = config(&["-id", "n", "-learner", "-dead-member-timeout", "10m", "/d"]);
        assert_eq!((set.learner, set.dead_member_timeout_ms), (true, 600_000));
        let off = config(&["-id", "n", "--learner=false", "--dead-member-timeout=0", "/d"]);
        assert_eq!((off.learner, off.dead_member_timeout_ms), (false, 0));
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
        let Ok(Command::Print(help)) = parse_line(&["--help"], &[]) else { panic!("no help") };
        for flag in ["--id", "--haddr", "--raddr", "--join", "--inmem", "--advertise-haddr", "--config"] {
            assert!(help.contains(flag), "{flag}");
        }
    }

    #[test]
    fn a_command_and_a_data_directory_of_its_name() {
        assert!(matches!(parse_line(&["probe"], &[]), Ok(Command::Probe(_))));
        assert!(matches!(parse_line(&["probe", "--help"], &[]), Ok(Command::Print(_))));
        assert!(matches!(parse_line(&["-id", "n", "./probe"], &[]), Ok(Command::RunNode(_))));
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
