//! The flags that describe a node, for the commands that run, restore or recover one.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap::Parser;
use vaultdb_config::{Config, FileText, FlagValue, Sources};

use crate::failure::Failure;
use crate::home_paths::resolve_paths;
use crate::input_file::read_text;

const AFTER_HELP: &str = "\
Flags take one dash or two, and a space or '=' before the value.

Flags override environment variables (VAULTDB_HADDR), which override the --config file (haddr).
docs/reference/settings.md lists all settings, including those without a flag.
A FILE may begin with ~/. Except for certificates and their keys, - is standard input or output.

Examples:
  vaultdb -id node0 ~/node0
  vaultdb -id node1 -haddr localhost:11001 -raddr localhost:12001 -join :11000 ~/node1
  vaultdb -id a -haddr a:11000 -raddr a:12000 --bootstrap-expect 3 --peers a:11000,b:11000,c:11000 /data

Exit codes: 0 clean stop, 2 usage or configuration, 70 fatal error (restart the node), 1 anything else.";

/// Runs a VaultDB node: a strongly consistent, replicated key-value store over HTTP.
#[derive(Debug, Parser)]
#[command(after_help = AFTER_HELP)]
pub struct NodeArgs {
    /// Directory for the node's data
    #[arg(value_name = "data-dir")]
    data_dir: Option<OsString>,
    /// Node name, unique in the cluster (required)
    #[arg(long, value_name = "NAME")]
    id: Option<OsString>,
    /// HTTP bind address [default: localhost:11000]
    #[arg(long, value_name = "HOST:PORT")]
    haddr: Option<OsString>,
    /// Raft bind address [default: localhost:12000]
    #[arg(long, value_name = "HOST:PORT")]
    raddr: Option<OsString>,
    /// HTTP address of any member, to join its cluster or to find members that moved; :11000 means localhost:11000
    #[arg(long, value_name = "ADDR[,ADDR...]")]
    join: Vec<OsString>,
    /// Join as a learner that is not promoted automatically
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    learner: Option<OsString>,
    /// The place whose nodes may fail together, such as a data center
    #[arg(long, value_name = "NAME")]
    zone: Option<OsString>,
    /// Leadership moves to the healthy voter with the highest priority, 0 to 100 [default: 0]
    #[arg(long, value_name = "N")]
    leader_priority: Option<OsString>,
    /// Vote, but lead only while no other voter can
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    tiebreaker: Option<OsString>,
    /// Remove members that are unreachable for this long, such as 10m; 0 disables this [default: 0]
    #[arg(long, value_name = "DURATION")]
    dead_member_timeout: Option<OsString>,
    /// Number of new nodes that form a cluster, including this one; requires --peers
    #[arg(long, value_name = "N")]
    bootstrap_expect: Option<OsString>,
    /// HTTP addresses of the nodes that form the cluster, with or without this one
    #[arg(long, value_name = "ADDR[,ADDR...]")]
    peers: Vec<OsString>,
    /// If all nodes of --bootstrap-expect are empty, restore this archive or backup file
    #[arg(long, value_name = "URL|FILE")]
    restore_from: Option<OsString>,
    /// The private key of that archive
    #[arg(long, value_name = "FILE")]
    restore_identity: Option<OsString>,
    /// The revision or time to restore [default: the newest]
    #[arg(long, value_name = "WHEN")]
    restore_to: Option<OsString>,
    /// The cluster to restore, if the archive has several
    #[arg(long, value_name = "ID")]
    restore_cluster: Option<OsString>,
    /// Keep everything in memory (testing)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    inmem: Option<OsString>,
    /// HTTP address that clients and other nodes connect to [default: --haddr]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_haddr: Option<OsString>,
    /// Raft address that other nodes connect to [default: --raddr]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_raddr: Option<OsString>,
    /// Bind address of the etcd v3 API, such as localhost:2379 [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    etcd_addr: Option<OsString>,
    /// Address that etcd clients connect to [default: --etcd-addr]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_etcd_addr: Option<OsString>,
    /// Allow other machines to connect without encryption and tokens
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    insecure: Option<OsString>,
    /// Lets a new node join a secure cluster, from `vaultdb token create --join`
    #[arg(long, value_name = "TOKEN")]
    join_token: Option<OsString>,
    /// File with the join token
    #[arg(long, value_name = "FILE", conflicts_with = "join_token")]
    join_token_file: Option<OsString>,
    /// File with the secret that all nodes of a secure cluster know
    #[arg(long, value_name = "FILE")]
    cluster_secret_file: Option<OsString>,
    /// PEM file of the authority that signed --tls-cert
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<OsString>,
    /// PEM file with your own certificate for the HTTP port, and any intermediate certificates
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<OsString>,
    /// The certificate's private key
    #[arg(long, value_name = "FILE")]
    tls_key: Option<OsString>,
    /// PEM file of the authorities whose client certificates count
    #[arg(long, value_name = "FILE")]
    tls_client_ca: Option<OsString>,
    /// What they may do: user (the grants of their common name), all (all keys, leases and compaction), operator (also backups and
    /// members) or admin (everything) [default: user]
    #[arg(long, value_name = "GRANTS")]
    client_cert_grants: Option<OsString>,
    /// Additional host names of this node, such as a load balancer's
    #[arg(long, value_name = "NAME[,NAME...]")]
    allowed_host: Vec<OsString>,
    /// File for refused and administrative requests, as JSON lines [default: the normal log]
    #[arg(long, value_name = "FILE")]
    audit_log: Option<OsString>,
    /// Back up continuously to s3://bucket/prefix, or to a directory that all nodes share [default: off]
    #[arg(long, value_name = "URL")]
    backup_to: Option<OsString>,
    /// Encrypt the backups for this public key of age
    #[arg(long, value_name = "KEY[,KEY...]")]
    backup_recipient: Vec<OsString>,
    /// Without keys in the AWS_* variables, ask the cloud's metadata address for them
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    backup_machine_credentials: Option<OsString>,
    /// TOML file with settings
    #[arg(long, value_name = "FILE")]
    config: Option<OsString>,
    /// Default level of reads: linearizable, lease or stale [default: linearizable]
    #[arg(long, value_name = "LEVEL")]
    read_consistency: Option<OsString>,
    /// Enable /v1/faults (testing and demonstrations)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    enable_fault_injection: Option<OsString>,
}

impl NodeArgs {
    /// The configuration of the node, to which environment and file contribute.
    ///
    /// # Errors
    /// [`Failure::Usage`], which names the place of the mistake.
    pub fn config(self, env: Vec<(OsString, OsString)>) -> Result<Config, Failure> {
        let home = variable(&env, "HOME").cloned();
        let mut config = self.load(env)?;
        resolve_paths(&mut config, home.as_deref()).map(|()| config)
    }

    fn load(self, env: Vec<(OsString, OsString)>) -> Result<Config, Failure> {
        let file = match (self.config, variable(&env, "VAULTDB_CONFIG")) {
            (Some(path), _) => Some(read_file("flag --config", &path)?),
            (None, Some(path)) => Some(read_file("variable VAULTDB_CONFIG", path)?),
            (None, None) => None,
        };
        let (join_token, join_token_shown) = match self.join_token_file {
            Some(path) => {
                (Some(read_file("flag --join-token-file", &path)?.1.into()), "flag --join-token-file")
            }
            None => (self.join_token, "flag --join-token"),
        };
        let list = |given: &[OsString]| (!given.is_empty()).then(|| given.join(OsStr::new(",")));
        let given = [
            ("data_dir", "argument <data-dir>", self.data_dir),
            ("id", "flag --id", self.id),
            ("haddr", "flag --haddr", self.haddr),
            ("raddr", "flag --raddr", self.raddr),
            ("join", "flag --join", list(&self.join)),
            ("learner", "flag --learner", self.learner),
            ("zone", "flag --zone", self.zone),
            ("leader_priority", "flag --leader-priority", self.leader_priority),
            ("tiebreaker", "flag --tiebreaker", self.tiebreaker),
            ("dead_member_timeout_ms", "flag --dead-member-timeout", self.dead_member_timeout),
            ("bootstrap_expect", "flag --bootstrap-expect", self.bootstrap_expect),
            ("peers", "flag --peers", list(&self.peers)),
            ("restore_from", "flag --restore-from", self.restore_from),
            ("restore_identity", "flag --restore-identity", self.restore_identity),
            ("restore_to", "flag --restore-to", self.restore_to),
            ("restore_cluster", "flag --restore-cluster", self.restore_cluster),
            ("inmem", "flag --inmem", self.inmem),
            ("advertise_haddr", "flag --advertise-haddr", self.advertise_haddr),
            ("advertise_raddr", "flag --advertise-raddr", self.advertise_raddr),
            ("etcd_addr", "flag --etcd-addr", self.etcd_addr),
            ("advertise_etcd_addr", "flag --advertise-etcd-addr", self.advertise_etcd_addr),
            ("insecure", "flag --insecure", self.insecure),
            ("join_token", join_token_shown, join_token),
            ("cluster_secret_file", "flag --cluster-secret-file", self.cluster_secret_file),
            ("tls_ca", "flag --tls-ca", self.tls_ca),
            ("tls_cert", "flag --tls-cert", self.tls_cert),
            ("tls_key", "flag --tls-key", self.tls_key),
            ("tls_client_ca", "flag --tls-client-ca", self.tls_client_ca),
            ("client_cert_grants", "flag --client-cert-grants", self.client_cert_grants),
            ("allowed_hosts", "flag --allowed-host", list(&self.allowed_host)),
            ("audit_log", "flag --audit-log", self.audit_log),
            ("backup_to", "flag --backup-to", self.backup_to),
            ("backup_recipient", "flag --backup-recipient", list(&self.backup_recipient)),
            (
                "backup_machine_credentials",
                "flag --backup-machine-credentials",
                self.backup_machine_credentials,
            ),
            ("read_consistency", "flag --read-consistency", self.read_consistency),
            ("enable_fault_injection", "flag --enable-fault-injection", self.enable_fault_injection),
        ];
        let flags = given
            .into_iter()
            .filter_map(|(key, shown, value)| value.map(|value| FlagValue { key, shown, value }))
            .collect();
        let file = file.as_ref().map(|(path, text)| FileText { path, text });
        vaultdb_config::load(Sources { file, env, flags }).map_err(|error| Failure::usage(error.to_string()))
    }
}

/// The value of an environment variable.
pub fn variable<'a>(env: &'a [(OsString, OsString)], name: &str) -> Option<&'a OsString> {
    env.iter().find(|(key, _)| key == name).map(|(_, value)| value)
}

/// The file's name, as errors show it, and its content.
fn read_file(place: &str, path: &OsStr) -> Result<(String, String), Failure> {
    let shown = path.to_string_lossy().into_owned();
    match read_text(Path::new(path)) {
        Ok(text) => Ok((shown, text)),
        Err(error) => {
            Err(Failure::usage(format!("{place}: cannot read \"{}\": {error}", shown.escape_debug())))
        }
    }
}
