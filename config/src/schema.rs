//! Every setting of a node: name, default, accepted values. `config/vaultdb.toml` explains them to users.

use std::path::PathBuf;
use std::time::Duration;

use vaultdb_kv::limits::{
    REQUEST_TIMEOUT_MS_DEFAULT, REQUEST_TIMEOUT_MS_MAX, VALUE_BYTES_MAX_DEFAULT, VALUE_BYTES_MAX_MAX,
};
use vaultdb_kv::member::is_loopback;
use vaultdb_kv::{ClientCertGrants, Consistency, JoinToken};

use crate::raw::Raw;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;
const TIB: u64 = 1024 * GIB;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// More voters make writes slower and hardly safer.
const BOOTSTRAP_EXPECT_MAX: u64 = 15;
const LEADER_PRIORITY_MAX: u64 = 100;
/// A node must stop within 10 s, which includes handing over leadership and flushing.
const SHUTDOWN_DRAIN_MS_MAX_MAX: u64 = 6_000;

/// On loopback, a call to a node that is down fails at once, and the leader repeats it with each heartbeat.
const FOUNDING_WAIT_ON_LOOPBACK_MS: u64 = 400;
/// Elsewhere, a peer keeps its connection to a machine that has vanished for 5 s. It may then lose a second at the dead address, and
/// another one before it uses the new address of a name. A follower pauses for half a second after each attempt.
const FOUNDING_WAIT_MS: u64 = 8_000;

/// How long a new node without peers listens for its cluster.
pub fn founding_wait(config: &Config) -> Duration {
    let default =
        if is_loopback(&config.advertise_raddr) { FOUNDING_WAIT_ON_LOOPBACK_MS } else { FOUNDING_WAIT_MS };
    Duration::from_millis(config.founding_wait_ms.unwrap_or(default))
}

/// A row of the table of settings.
pub(crate) struct Setting {
    pub(crate) key: &'static str,
    /// Parses the value into its field. The error quotes the value.
    pub(crate) set: fn(&mut Config, &Raw) -> Result<(), String>,
}

/// Makes [`Config`] and [`SETTINGS`] from rows of `field: type = default, parser;`. A parser is a method of [`Raw`].
macro_rules! settings {
    ($($(#[$doc:meta])* $field:ident: $type:ty = $default:expr, $parse:ident($($range:expr)?);)*) => {
        /// A valid configuration, made by [`crate::load`].
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Config {
            $($(#[$doc])* pub $field: $type,)*
            /// No setting: what was noticed while the settings were read. Part of [`crate::warnings`].
            pub notices: Vec<String>,
            /// No setting: those settings of the cluster that were given.
            pub cluster_flags: Vec<vaultdb_kv::settings::Setting>,
        }

        impl Default for Config {
            fn default() -> Self {
                Self { $($field: $default,)* notices: Vec::new(), cluster_flags: Vec::new() }
            }
        }

        pub(crate) const SETTINGS: &[Setting] = &[$(Setting {
            key: stringify!($field),
            set: |config, raw| {
                config.$field = raw.$parse($($range)?)?;
                Ok(())
            },
        },)*];
    };
}

settings! {
    /// Required unless `inmem` is on.
    data_dir: PathBuf = PathBuf::new(), path();
    /// The node's name, unique in the cluster. Required.
    id: String = String::new(), node_name();
    haddr: String = "localhost:11000".into(), address();
    raddr: String = "localhost:12000".into(), address();
    /// The HTTP address that clients and other nodes use. Default: `haddr`.
    advertise_haddr: String = "localhost:11000".into(), address();
    /// The Raft address that other nodes use. Default: `raddr`.
    advertise_raddr: String = "localhost:12000".into(), address();
    /// Where the node serves the etcd API. Default: nowhere.
    etcd_addr: Option<String> = None, optional_address();
    /// The address that etcd clients use. Default: `etcd_addr`.
    advertise_etcd_addr: Option<String> = None, optional_address();
    /// HTTP addresses of members that may admit this node. Without any, an empty node creates a cluster.
    join: Vec<String> = Vec::new(), addresses();
    /// Join without becoming a voter.
    learner: bool = false, boolean();
    /// The place whose nodes may fail together.
    zone: Option<String> = None, zone();
    /// Leadership moves to the healthy voter with the highest priority.
    leader_priority: u64 = 0, number(0..=LEADER_PRIORITY_MAX);
    /// How long that voter must have been healthy.
    leader_priority_delay_ms: u64 = 10_000, millis(1_000..=HOUR_MS);
    /// A voter that leads only while no other can.
    tiebreaker: bool = false, boolean();
    /// Number of new nodes that form a cluster together, this one included; 0: none.
    bootstrap_expect: u64 = 0, number(0..=BOOTSTRAP_EXPECT_MAX);
    /// HTTP addresses of these nodes, with or without this one.
    peers: Vec<String> = Vec::new(), addresses();
    /// How long a new node without peers listens for a cluster that calls it as its member, before it founds one.
    /// Default: see [`founding_wait`].
    founding_wait_ms: Option<u64> = None, optional_millis(0..=10 * MINUTE_MS);
    /// A backup file or an archive, which the cluster of `bootstrap_expect` begins with.
    restore_from: Option<PathBuf> = None, file();
    /// As `--identity`, `--to` and `--cluster` of `vaultdb restore`.
    restore_identity: Option<PathBuf> = None, file();
    restore_to: Option<String> = None, line();
    restore_cluster: Option<String> = None, line();
    /// Keep everything in memory, for tests.
    inmem: bool = false, boolean();
    /// Names by which clients may address this node, besides `localhost`, IP addresses and those above.
    allowed_hosts: Vec<String> = Vec::new(), host_names();
    /// Consistency of reads that do not specify one.
    read_consistency: Consistency = Consistency::Linearizable, consistency();
    /// Whether concurrent reads share one request to the leader. Off only for measurements.
    read_sharing: bool = true, boolean();
    /// Enables `/v1/faults`, for tests and demonstrations.
    enable_fault_injection: bool = false, boolean();
    /// `level` or `module=level`, separated by commas.
    log: String = "info".into(), log_filter();
    /// File of the audit log. Default: the normal log.
    audit_log: Option<PathBuf> = None, file();
    /// Whether the audit log has the writes of keys.
    audit_writes: bool = false, boolean();
    /// A request that takes this long is logged.
    slow_request_ms: u64 = 300, millis(1..=HOUR_MS);

    /// No encryption and no tokens, although other machines can connect.
    insecure: bool = false, boolean();
    /// The secret that all nodes of a secure cluster know. The node copies it into its data directory.
    cluster_secret_file: Option<PathBuf> = None, file();
    /// Admits a new node to a secure cluster, together with `join`.
    join_token: Option<JoinToken> = None, join_token();
    /// PEM files: a certificate for the HTTP port, its key, and the authority by which clients verify it.
    tls_ca: Option<PathBuf> = None, file();
    tls_cert: Option<PathBuf> = None, file();
    tls_key: Option<PathBuf> = None, file();
    /// PEM file with the authorities whose client certificates count.
    tls_client_ca: Option<PathBuf> = None, file();
    /// What these certificates may do.
    client_cert_grants: ClientCertGrants = ClientCertGrants::User, client_cert_grants();
    /// Whether `/metrics` needs no token.
    metrics_public: bool = false, boolean();
    /// Requests per second that a node accepts with one token; 0: any number.
    rate_limit_per_token: u64 = 0, number(0..=1_000_000);

    /// A follower without contact to a leader starts an election after a random time between this and
    /// `election_timeout_ms_max` (Ongaro and Ousterhout 2014, §5.2). For as long it votes for no other node.
    election_timeout_ms_min: u64 = 250, millis(10..=MINUTE_MS);
    election_timeout_ms_max: u64 = 400, millis(20..=2 * MINUTE_MS);
    heartbeat_interval_ms: u64 = 50, millis(1..=MINUTE_MS);
    /// Whether a node asks for votes without raising the term first. Off only for measurements.
    pre_vote: bool = true, boolean();
    /// Log entries in one message to a peer.
    append_entries_max: u64 = 512, number(1..=65_536);
    /// A snapshot is built after this many log entries or bytes, whichever comes first.
    snapshot_logs_since_last: u64 = 100_000, number(1..=1_000_000_000);
    snapshot_bytes_since_last: u64 = 256 * MIB, bytes(64 * KIB..=TIB);
    /// The log keeps this many entries or bytes from before a snapshot, whichever is less, so that a node that
    /// was briefly away needs no snapshot.
    snapshot_logs_to_keep: u64 = 100_000, number(0..=1_000_000_000);
    snapshot_bytes_to_keep: u64 = 128 * MIB, bytes(0..=TIB);
    /// Fixed rate for sending snapshots to all peers together; 0: it follows the machine and the latency of writes.
    snapshot_bytes_per_second_max: u64 = 0, bytes(0..=TIB);
    /// Time between two comparisons of this node's state with that of the other voters; 0: never.
    consistency_check_interval_ms: u64 = 10_000, millis(0..=DAY_MS);

    /// A learner becomes a voter if it had contact within this time and is at most
    /// `promotion_trailing_entries_max` behind, for `promotion_stable_ms_min` without interruption.
    promotion_contact_ms_max: u64 = 2_000, millis(1..=MINUTE_MS);
    promotion_trailing_entries_max: u64 = 4_096, number(0..=1_000_000_000);
    promotion_stable_ms_min: u64 = 0, millis(0..=10 * MINUTE_MS);
    /// Members without contact for this long are removed while a quorum and three voters remain; 0: never.
    dead_member_timeout_ms: u64 = 0, millis(0..=30 * DAY_MS);
    /// With 0, a service manager does not restart a node that was removed from its cluster.
    exit_code_when_removed: u64 = 1, number(0..=125);

    /// Whether a node with corrupt data is rebuilt from its peers under a new id. Off, it refuses to start.
    rebuild_after_corruption: bool = true, boolean();
    /// Time between two verifications of all stored data; 0: never.
    scrub_interval_ms: u64 = DAY_MS, millis(0..=366 * DAY_MS);
    /// Read rate of a verification.
    scrub_bytes_per_second_max: u64 = 16 * MIB, bytes(64 * KIB..=TIB);

    /// How long old versions of keys stay readable, in milliseconds.
    history_retention: u64 = 3_600_000, millis(0..=366 * DAY_MS);
    history_revisions_min: u64 = 10_000, number(0..=1_000_000_000);
    /// Wins over both. Half of it is readable.
    history_bytes_max: u64 = 2048 * MIB, bytes(64 * KIB..=TIB);

    /// The archive of the continuous backup: `s3://bucket/prefix`, or a directory. Default: off.
    backup_to: Option<PathBuf> = None, file();
    /// Public keys of age, for which the archive is encrypted.
    backup_recipient: Vec<String> = Vec::new(), recipients();
    /// Longest time between two full backups, in milliseconds.
    backup_interval: u64 = DAY_MS, millis(1_000..=366 * DAY_MS);
    /// Longest time between two uploads of changes, in milliseconds.
    backup_changes_interval: u64 = 10_000, millis(10..=HOUR_MS);
    /// How far back the archive can be restored, in milliseconds.
    backup_retention: u64 = 7 * DAY_MS, millis(1_000..=3_660 * DAY_MS);
    /// Whether a node without keys for S3 asks the cloud's metadata address for them.
    backup_machine_credentials: bool = false, boolean();

    /// Size of a file of the Raft log.
    wal_segment_bytes: u64 = 16 * MIB, bytes(64 * KIB..=GIB);

    /// The memory budget; 0: the limit of the control group, or the memory of the machine. Settings that are `None` get their
    /// [share](crate::MemoryShares) of it.
    memory_bytes_max: u64 = 0, bytes(0..=TIB);
    /// Memory for recent log entries.
    wal_cache_bytes: Option<u64> = None, optional_bytes(64 * KIB..=64 * GIB);
    /// Memory for cached values.
    cache_bytes: Option<u64> = None, optional_bytes(0..=TIB);
    /// Memory for RocksDB's block cache.
    block_cache_bytes: Option<u64> = None, optional_bytes(MIB..=TIB);
    /// Memory for one of RocksDB's write buffers.
    write_buffer_bytes: Option<u64> = None, optional_bytes(64 * KIB..=4 * GIB);

    /// With less free space than this, or than a twentieth of the file system if that is less, besides what compactions
    /// need, writes that set a value are refused; 0: never.
    disk_free_bytes_min: u64 = 256 * MIB, bytes(0..=TIB);
    /// Largest size of a file that reserves space for essential writes on a full disk; 0: none.
    ballast_bytes: u64 = 512 * MIB, bytes(0..=TIB);

    /// Time between two checks of the health monitor.
    health_probe_interval_ms: u64 = 100, millis(10..=10_000);
    /// An actor that does not respond to a probe for this long is degraded.
    health_probe_degraded_ms: u64 = 250, millis(10..=MINUTE_MS);
    /// An actor that does not respond for this long has failed and is restarted.
    health_probe_failed_ms: u64 = 700, millis(20..=MINUTE_MS);
    /// Good checks in a row after which a component counts as healthy again.
    health_good_looks_min: u64 = 3, number(1..=1_000);
    /// A read from the store that takes longer is reported.
    health_store_read_degraded_ms: u64 = 1_000, millis(10..=10 * MINUTE_MS);
    /// An applied write that RocksDB does not have after this time is reported. Normal is a second.
    health_store_write_degraded_ms: u64 = 3_000, millis(1_000..=10 * MINUTE_MS);
    /// After this time either of them is a failure.
    health_store_failed_ms: u64 = 10_000, millis(10..=10 * MINUTE_MS);
    /// Limit for an unfinished fsync of the log, and for the p99 of recent ones.
    health_fsync_degraded_ms: u64 = 250, millis(1..=10 * MINUTE_MS);
    health_fsync_failed_ms: u64 = 2_000, millis(1..=10 * MINUTE_MS);
    /// Time without a leader.
    health_leaderless_degraded_ms: u64 = 1_000, millis(1..=10 * MINUTE_MS);
    /// Time without contact to a peer.
    health_peer_silent_degraded_ms: u64 = 1_000, millis(100..=10 * MINUTE_MS);
    /// Log entries that a peer may lag behind its leader.
    health_peer_lag_degraded_entries: u64 = 10_000, number(1..=1_000_000_000);
    /// Committed log entries that may wait to be applied.
    health_apply_lag_degraded_entries: u64 = 10_000, number(1..=1_000_000_000);
    /// How long such a lag may last.
    health_lag_degraded_ms: u64 = 1_000, millis(1..=10 * MINUTE_MS);
    /// Open files in percent of the process's limit. At 98 percent the process has failed.
    health_open_files_degraded_percent: u64 = 80, number(1..=98);
    /// Memory with which the health monitor compares the process; 0: the memory budget.
    health_memory_max_bytes: u64 = 0, bytes(0..=TIB);
    /// Used memory in percent of that; 0: not checked.
    health_memory_degraded_percent: u64 = 90, number(0..=100);
    /// Size of a jump of the wall clock.
    health_clock_jump_degraded_ms: u64 = 500, millis(1..=HOUR_MS);
    /// Time for which the whole process did not run.
    health_pause_degraded_ms: u64 = 1_000, millis(100..=HOUR_MS);
    /// After this many restarts of one actor within `restart_window_ms`, the next failure stops the node.
    restarts_max: u64 = 3, number(0..=1_000);
    restart_window_ms: u64 = MINUTE_MS, millis(1_000..=HOUR_MS);

    /// HTTP threads; 0: one for every two processors, as far as the memory budget allows.
    http_workers: u64 = 0, number(0..=256);
    /// With more concurrent requests, new ones get status 429.
    requests_in_flight_max: Option<u64> = None, optional_number(1..=1_000_000);
    /// Connections of each port for clients, if the process may open enough files.
    connections_max: Option<u64> = None, optional_number(1..=1_000_000);
    /// Timeout of requests that do not specify one.
    request_timeout_ms: u64 = REQUEST_TIMEOUT_MS_DEFAULT, millis(1..=REQUEST_TIMEOUT_MS_MAX);
    /// Time without events after which a watch on the etcd port reports its revision, if it has asked for that.
    watch_progress_interval_ms: u64 = 5_000, millis(100..=HOUR_MS);
    value_bytes_max: u64 = VALUE_BYTES_MAX_DEFAULT as u64, bytes(1..=VALUE_BYTES_MAX_MAX as u64);
    /// How long a stopping node waits for running requests.
    shutdown_drain_ms_max: u64 = 4_000, millis(0..=SHUTDOWN_DRAIN_MS_MAX_MAX);
}
