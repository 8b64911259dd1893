//! The flags that describe a node, for the commands that run, restore or recover one.

use std::ffi::{OsStr, OsString};
use std::iter::once;
use std::path::{absolute, Path};

use clap::{value_parser, Arg, ArgAction, ArgGroup, ArgMatches, Args, Command, FromArgMatches};
use vaultdb_config::{Config, FileText, FlagValue, Sources};
use vaultdb_kv::limits::BUMP_REVISION_MAX;
use vaultdb_kv::NodeMode;

use crate::data_dir_lock::LOCK_FILE;
use crate::failure::Failure;
use crate::home_paths::resolve_paths;
use crate::input_file::read_text;

const AFTER_HELP: &str = "\
Flags take one dash or two, and a space or '=' before the value.

Flags override environment variables (VAULTDB_HADDR), which override the --config file (haddr).
docs/reference/settings.md lists all settings, including those without a flag.
A FILE may begin with ~/. Except for certificates and their keys, - is standard input or output.

Examples:
  # One node, and another that joins it.
  vaultdb -id node0 ~/node0
  vaultdb -id node1 -haddr localhost:11001 -raddr localhost:12001 -join :11000 ~/node1
  # Three nodes that wait for each other, and bootstrap a cluster together.
  vaultdb -id a -haddr localhost:11010 -raddr localhost:12010 --bootstrap-expect 3 --peers :11010,:11011,:11012 ~/a
  vaultdb -id b -haddr localhost:11011 -raddr localhost:12011 --bootstrap-expect 3 --peers :11010,:11011,:11012 ~/b
  vaultdb -id c -haddr localhost:11012 -raddr localhost:12012 --bootstrap-expect 3 --peers :11010,:11011,:11012 ~/c

Run each node in its own terminal. On several machines, add --cluster-secret-file: see docs/operate/security.md.

Exit codes: 0 clean stop, 2 usage or configuration, 70 fatal error (restart the node), 1 anything else.";

/// Other servers are started with these commands.
const SERVER_COMMANDS: [&str; 7] = ["server", "agent", "start", "serve", "run", "daemon", "up"];

struct Flag {
    name: &'static str,
    /// The setting that it gives. Only `config` and `join_token_file` are not settings: they name files to read.
    key: &'static str,
    /// Errors name the flag by this text.
    shown: &'static str,
    takes: Takes,
    help: &'static str,
}

/// The values of a flag, with their name in the help.
enum Takes {
    One(&'static str),
    /// The flag may be repeated.
    List(&'static str),
    /// The flag may be repeated, and a value may contain commas.
    Lines(&'static str),
    /// The flag is written as `--flag`, `--flag=true` or `--flag=false`.
    Switch,
}

/// Makes [`FLAGS`] from rows of `"name" => setting, values;`. The comment of a row is its help.
macro_rules! flags {
    ($($(#[doc = $help:literal])+ $name:literal => $key:ident, $takes:ident $(($value:literal))?;)*) => {
        const FLAGS: &[Flag] = &[$(Flag {
            name: $name,
            key: stringify!($key),
            shown: concat!("flag --", $name),
            takes: Takes::$takes $(($value))?,
            help: concat!($($help),+),
        },)*];
    };
}

flags! {
    /// Node name, unique in the cluster (required)
    "id" => id, One("NAME");
    /// HTTP bind address [default: localhost:11000]
    "haddr" => haddr, One("HOST:PORT");
    /// Raft bind address [default: localhost:12000]
    "raddr" => raddr, One("HOST:PORT");
    /// HTTP address of any member, to join its cluster or to find members that moved; :11000 means localhost:11000
    "join" => join, List("ADDR[,ADDR...]");
    /// Join as a learner that is not promoted automatically
    "learner" => learner, Switch;
    /// The place whose nodes may fail together, such as a data center
    "zone" => zone, One("NAME");
    /// Leadership moves to the healthy voter with the highest priority, 0 to 100 [default: 0]
    "leader-priority" => leader_priority, One("N");
    /// Vote, but lead only while no other voter can
    "tiebreaker" => tiebreaker, Switch;
    /// Remove members that are unreachable for this long, such as 10m; 0 disables this [default: 0]
    "dead-member-timeout" => dead_member_timeout_ms, One("DURATION");
    /// Number of new nodes that form a cluster, including this one; requires --peers
    "bootstrap-expect" => bootstrap_expect, One("N");
    /// HTTP addresses of the nodes that form the cluster, with or without this one
    "peers" => peers, List("ADDR[,ADDR...]");
    /// If all nodes of --bootstrap-expect are empty, restore this archive or backup file
    "restore-from" => restore_from, One("URL|FILE");
    /// The private key of that archive
    "restore-identity" => restore_identity, One("FILE");
    /// The revision or time to restore [default: the newest]
    "restore-to" => restore_to, One("WHEN");
    /// The cluster to restore, if the archive has several
    "restore-cluster" => restore_cluster, One("ID");
    /// Keep everything in memory (testing)
    "inmem" => inmem, Switch;
    /// HTTP address that clients and other nodes connect to [default: --haddr]
    "advertise-haddr" => advertise_haddr, One("HOST:PORT");
    /// Raft address that other nodes connect to [default: --raddr]
    "advertise-raddr" => advertise_raddr, One("HOST:PORT");
    /// Bind address of the etcd v3 API, such as localhost:2379 [default: off]
    "etcd-addr" => etcd_addr, One("HOST:PORT");
    /// Address that etcd clients connect to [default: --etcd-addr]
    "advertise-etcd-addr" => advertise_etcd_addr, One("HOST:PORT");
    /// Allow other machines to connect without encryption and tokens
    "insecure" => insecure, Switch;
    /// Lets a new node join a secure cluster, from `vaultdb token create --join`
    "join-token" => join_token, One("TOKEN");
    /// File with the join token
    "join-token-file" => join_token_file, One("FILE");
    /// File with the secret that all nodes of a secure cluster know
    "cluster-secret-file" => cluster_secret_file, One("FILE");
    /// PEM file of the authority that signed --tls-cert
    "tls-ca" => tls_ca, One("FILE");
    /// PEM file with your own certificate for the HTTP port, and any intermediate certificates
    "tls-cert" => tls_cert, One("FILE");
    /// The certificate's private key
    "tls-key" => tls_key, One("FILE");
    /// PEM file of the authorities whose client certificates count
    "tls-client-ca" => tls_client_ca, One("FILE");
    /// What they may do: user (the grants of their common name), all (all keys, leases and compaction), operator (also backups and
    /// members) or admin (everything) [default: user]
    "client-cert-grants" => client_cert_grants, One("GRANTS");
    /// PEM or JWKS file with the public keys that sign the JWTs of users
    "jwt-keys" => jwt_keys, One("FILE");
    /// The claim iss that these tokens need; repeat the flag if their issuer has several names
    "jwt-issuer" => jwt_issuer, Lines("ISSUER");
    /// The claim aud that they need
    "jwt-audience" => jwt_audience, One("AUDIENCE");
    /// The claim that names the user [default: sub]
    "jwt-user-claim" => jwt_user_claim, One("CLAIM");
    /// A further issuer, whose users are named LABEL#SUBJECT: label=LABEL,keys=FILE,issuer=ISSUER,audience=AUDIENCE[,user_claim=CLAIM]
    "jwt-other-issuer" => jwt_other_issuers, Lines("FIELDS");
    /// Additional host names of this node, such as a load balancer's
    "allowed-host" => allowed_hosts, List("NAME[,NAME...]");
    /// File for refused and administrative requests, as JSON lines [default: the normal log]
    "audit-log" => audit_log, One("FILE");
    /// Back up continuously to s3://bucket/prefix, or to a directory that all nodes share [default: off]
    "backup-to" => backup_to, One("URL");
    /// Encrypt the backups for this public key of age
    "backup-recipient" => backup_recipient, List("KEY[,KEY...]");
    /// Without keys in the AWS_* variables, ask the cloud's metadata address for them
    "backup-machine-credentials" => backup_machine_credentials, Switch;
    /// TOML file with settings
    "config" => config, One("FILE");
    /// Default level of reads: linearizable, lease or stale [default: linearizable]
    "read-consistency" => read_consistency, One("LEVEL");
    /// Enable /v1/faults (testing and demonstrations)
    "enable-fault-injection" => enable_fault_injection, Switch;
}

impl Flag {
    /// The setting gets the values of a repeated flag with this text between them.
    fn separator(&self) -> &'static str {
        if matches!(self.takes, Takes::Lines(_)) {
            "\n"
        } else {
            ","
        }
    }

    fn arg(&self) -> Arg {
        let arg = Arg::new(self.key).long(self.name).help(self.help.trim());
        match self.takes {
            Takes::One(name) => arg.value_name(name),
            Takes::List(name) | Takes::Lines(name) => arg.value_name(name).action(ArgAction::Append),
            Takes::Switch => {
                arg.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true")
            }
        }
    }
}

/// The flags that were given. Their values are parsed with the other sources of settings.
#[derive(Debug)]
pub struct NodeArgs(Vec<FlagValue>);

impl Args for NodeArgs {
    fn augment_args(command: Command) -> Command {
        let data_dir = Arg::new("data_dir").value_name("data-dir").help("Directory for the node's data");
        let args = once(data_dir).chain(FLAGS.iter().map(Flag::arg));
        command
            .args(args.map(|arg| arg.value_parser(value_parser!(OsString))))
            .group(ArgGroup::new("one_join_token").args(["join_token", "join_token_file"]))
            .after_help(AFTER_HELP)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for NodeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = FLAGS.iter().map(|flag| (flag.key, flag.shown, flag.separator()));
        let arguments = once(("data_dir", "argument <data-dir>", "")).chain(flags);
        let given = arguments.filter_map(|(key, shown, separator)| {
            let values: Vec<_> = matches.get_raw(key)?.collect();
            Some(FlagValue { key, shown, value: values.join(OsStr::new(separator)) })
        });
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl NodeArgs {
    /// Combines the flags with the environment and the configuration file.
    pub fn config(self, env: Vec<(OsString, OsString)>) -> Result<Config, Failure> {
        let (files, mut flags): (Vec<_>, Vec<_>) = self.0.into_iter().partition(|flag| flag.key == "config");
        let file = match (files.first(), variable(&env, "VAULTDB_CONFIG")) {
            (Some(flag), _) => Some(read_file(flag.shown, &flag.value)?),
            (None, Some(path)) => Some(read_file("variable VAULTDB_CONFIG", path)?),
            (None, None) => None,
        };
        if let Some(flag) = flags.iter_mut().find(|flag| flag.key == "join_token_file") {
            let (_, token) = read_file(flag.shown, &flag.value)?;
            flag.key = "join_token";
            flag.value = token.into();
        }
        let home = variable(&env, "HOME").cloned();
        let file = file.as_ref().map(|(path, text)| FileText { path, text });
        let sources = Sources { mode: NodeMode::Native, file, env, flags };
        let notice = check_guessed_command(&sources)?;
        let mut config = vaultdb_config::load(sources).map_err(Failure::usage)?;
        config.notices.extend(notice);
        resolve_paths(&mut config, home.as_deref())?;
        Ok(config)
    }
}

/// Handles a data directory that was probably meant as a command, as in `vaultdb server --config FILE`. Returns a warning.
///
/// # Errors
/// If the node would begin empty in that directory, although the settings name another.
fn check_guessed_command(sources: &Sources<'_>) -> Result<Option<String>, Failure> {
    let (given, flags): (Vec<_>, Vec<_>) =
        sources.flags.iter().cloned().partition(|flag| flag.key == "data_dir");
    let Some(word) = SERVER_COMMANDS.into_iter().find(|word| given.iter().any(|flag| flag.value == *word))
    else {
        return Ok(None);
    };
    let without_word = vaultdb_config::load(Sources { flags, env: sources.env.clone(), ..*sources }).ok();
    let named = without_word.filter(|config| !config.inmem).map(|config| config.data_dir);
    let other = named.filter(|named| absolute(named).ok() != absolute(word).ok());
    // A directory of that name may exist for another reason, as `/run` does.
    let has_data = [LOCK_FILE, "identity.json"].iter().any(|name| Path::new(word).join(name).exists());
    match other.filter(|_| !has_data) {
        Some(other) => Err(Failure::usage(format!(
            "a node starts without a command, so \"{word}\" would be a new data directory, but the settings name \"{}\": \
             leave the word out, or write ./{word}",
            other.display()
        ))),
        None => Ok(Some(format!(
            "a node starts without a command, so \"{word}\" is its data directory: if you mean that, write ./{word}"
        ))),
    }
}

/// Returns the value of an environment variable.
pub fn variable<'a>(env: &'a [(OsString, OsString)], name: &str) -> Option<&'a OsString> {
    env.iter().find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Returns the file's name as errors show it, and its content.
fn read_file(place: &str, path: &OsStr) -> Result<(String, String), Failure> {
    let shown = path.to_string_lossy().into_owned();
    match read_text(Path::new(path)) {
        Ok(text) => Ok((shown, text)),
        Err(error) => {
            Err(Failure::usage(format!("{place}: cannot read \"{}\": {error}", shown.escape_debug())))
        }
    }
}

// The flags of the commands that make a data directory the first one of a new cluster.
#[derive(Debug, Args)]
pub struct NewClusterArgs {
    /// How many revisions the new cluster skips after the old one's [default: up to a number that the clock gives]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(..=BUMP_REVISION_MAX))]
    pub bump_revision: Option<u64>,
    #[command(flatten)]
    node: NodeArgs,
}

impl NewClusterArgs {
    pub fn config(self, env: Vec<(OsString, OsString)>) -> Result<Config, Failure> {
        let config = self.node.config(env)?;
        if config.inmem {
            return Err(Failure::usage(
                "this command writes a data directory, and a node with -inmem has none",
            ));
        }
        Ok(config)
    }
}
