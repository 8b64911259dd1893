//! Every setting of a node: name, default, accepted values. docs/reference/settings.md explains them to users.

use std::path::PathBuf;
use std::time::Duration;

use vaultdb_kv::limits::{
    REQUEST_TIMEOUT_MS_DEFAULT, REQUEST_TIMEOUT_MS_MAX, VALUE_BYTES_MAX_DEFAULT, VALUE_BYTES_MAX_MAX,
    WAL_SEGMENT_BYTES_DEFAULT,
};
use vaultdb_kv::member::is_loopback;
use vaultdb_kv::settings::{Setting as ClusterSetting, Settings};
use vaultdb_kv::{ClientCertGrants, Consistency, JoinToken, Limits, NodeMode};

use crate::jwt_issuers::{JwtIssuer, USER_CLAIM_DEFAULT};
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

/// Returns how long a new node without peers listens for its cluster.
pub fn founding_wait(config: &Config) -> Duration {
    let default =
        if is_loopback(&config.advertise_raddr) { FOUNDING_WAIT_ON_LOOPBACK_MS } else { FOUNDING_WAIT_MS };
    Duration::from_millis(config.founding_wait_ms.unwrap_or(default))
}

/// Returns all issuers of JWTs. The main one comes first.
pub fn jwt_issuers(config: &Config) -> Vec<JwtIssuer> {
    let main = config.jwt_keys.clone().zip(config.jwt_audience.clone()).map(|(keys, audience)| JwtIssuer {
        label: None,
        keys,
        names: config.jwt_issuer.clone(),
        audience,
        user_claim: config.jwt_user_claim.clone(),
    });
    main.into_iter().chain(config.jwt_other_issuers.clone()).collect()
}

/// A row of the table of settings.
pub(crate) struct Setting {
    pub(crate) key: &'static str,
    /// Parses the value into its field. The error quotes the value.
    pub(crate) set: fn(&mut Config, &Raw) -> Result<(), String>,
}

/// Declares structs of options with their defaults, and lists the settings among their fields in [`SETTINGS`].
///
/// A row is `field: type = default, parser as "name";`. The parser is a method of [`Raw`], and a field without one is not a setting.
/// Without `as`, the setting has the name of the field.
macro_rules! settings {
    ($($(#[$meta:meta])* struct $name:ident in config $(.$path:ident)* {
        $($(#[$doc:meta])* $field:ident: $type:ty = $default:expr $(, $parse:ident($($range:expr)?) $(as $key:literal)?)?;)*
    })*) => {
        $(
            $(#[$meta])*
            #[derive(Debug, Clone, PartialEq, Eq)]
            pub struct $name {
                $($(#[$doc])* pub $field: $type,)*
            }

            impl Default for $name {
                fn default() -> Self {
                    Self { $($field: $default,)* }
                }
            }

            impl $name {
                fn within(config: &mut Config) -> &mut Self {
                    &mut (*config)$(.$path)*
                }
            }
        )*

        pub(crate) const SETTINGS: &[Setting] = &[$($($(Setting {
            key: [$($key,)? stringify!($field)][0],
            set: |config, raw| {
                $name::within(config).$field = raw.$parse($($range)?)?.into();
                Ok(())
            },
        },)?)*)*];
    };
}

settings! {
    /// A valid configuration, made by [`crate::load`].
    struct Config in config {
        mode: NodeMode = NodeMode::Native;
        /// The warnings that arose while the settings were read. They are part of [`crate::warnings`].
        notices: Vec<String> = Vec::new();
        /// The settings of the cluster that this node was given.
        cluster_flags: Vec<ClusterSetting> = Vec::new();
        raft: RaftOptions = RaftOptions::default();
        health: HealthOptions = HealthOptions::default();

        /// The data directory is required unless `inmem` is on.
        data_dir: PathBuf = PathBuf::new(), path();
        /// The node's name, which is required and must be unique in the cluster.
        id: String = String::new(), node_name();
        haddr: String = "localhost:11000".into(), address();
        raddr: String = "localhost:12000".into(), address();
        /// The HTTP address that clients and other nodes use. Default: `haddr`.
        advertise_haddr: String = "localhost:11000".into(), address();
        /// The Raft address that other nodes use. Default: `raddr`.
        advertise_raddr: String = "localhost:12000".into(), address();
        /// Where the node serves the etcd API. Default: nowhere.
        etcd_addr: Option<String> = None, address();
        /// The address that etcd clients use. Default: `etcd_addr`.
        advertise_etcd_addr: Option<String> = None, address();
        /// HTTP addresses of members that may admit this node. Without any, an empty node creates a cluster.
        join: Vec<String> = Vec::new(), addresses();
        /// Whether the node joins without becoming a voter.
        learner: bool = false, boolean();
        /// The place whose nodes may fail together.
        zone: Option<String> = None, zone();
        /// Leadership moves to the healthy voter with the highest priority.
        leader_priority: u64 = 0, number(0..=LEADER_PRIORITY_MAX);
        /// Whether the node is a voter that leads only while no other voter can.
        tiebreaker: bool = false, boolean();
        /// This many new nodes form a cluster together, including this one. With 0, the node waits for no others.
        bootstrap_expect: u64 = 0, number(0..=BOOTSTRAP_EXPECT_MAX);
        /// HTTP addresses of these nodes, with or without this one.
        peers: Vec<String> = Vec::new(), addresses();
        /// How long a new node without peers listens for a cluster that calls it as its member, before it creates one.
        /// Default: see [`founding_wait`].
        founding_wait_ms: Option<u64> = None, millis(0..=10 * MINUTE_MS);
        /// A backup file or an archive, which the cluster of `bootstrap_expect` begins with.
        restore_from: Option<PathBuf> = None, file();
        /// This setting and the next two correspond to `--identity`, `--to` and `--cluster` of `vaultdb restore`.
        restore_identity: Option<PathBuf> = None, file();
        restore_to: Option<String> = None, line();
        restore_cluster: Option<String> = None, line();
        /// Whether the node keeps everything in memory. This is meant for tests.
        inmem: bool = false, boolean();
        /// Names by which clients may address this node, besides `localhost`, IP addresses and those above.
        allowed_hosts: Vec<String> = Vec::new(), host_names();
        /// Consistency of reads that do not specify one.
        read_consistency: Consistency = Consistency::Linearizable, consistency();
        /// Whether concurrent reads share one request to the leader. It is turned off only for measurements.
        read_sharing: bool = true, boolean();
        /// Enables `/v1/faults`, for tests and demonstrations.
        enable_fault_injection: bool = false, boolean();
        /// The log filter is a list of `level` or `module=level`, separated by commas.
        log: String = "info".into(), log_filter();
        /// File of the audit log. Default: the normal log.
        audit_log: Option<PathBuf> = None, file();
        /// Whether the audit log has the writes of keys.
        audit_writes: bool = false, boolean();
        /// A request that takes this long is logged.
        slow_request_ms: u64 = 300, millis(1..=HOUR_MS);

        /// Whether the node runs without encryption and tokens, although other machines can connect.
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
        /// PEM or JWKS file with the public keys that sign the JWTs of users.
        jwt_keys: Option<PathBuf> = None, file();
        /// The claim `iss` of these tokens must be one of these names.
        jwt_issuer: Vec<String> = Vec::new(), lines();
        /// The claim `aud` of these tokens must contain this text.
        jwt_audience: Option<String> = None, line();
        /// The claim that names the user.
        jwt_user_claim: String = USER_CLAIM_DEFAULT.into(), required_line();
        /// Each of these issuers has keys and users of its own.
        jwt_other_issuers: Vec<JwtIssuer> = Vec::new(), jwt_issuers();
        /// Whether `/metrics` needs no token.
        metrics_public: bool = false, boolean();
        /// A node accepts this many requests per second with one token. With 0, there is no limit.
        rate_limit_per_token: u64 = 0, number(0..=1_000_000);

        /// With 0, a service manager does not restart a node that was removed from its cluster.
        exit_code_when_removed: u64 = 1, number(0..=125);

        /// Whether a node with corrupt data is rebuilt from its peers under a new id. Otherwise it refuses to start.
        rebuild_after_corruption: bool = true, boolean();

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
        wal_segment_bytes: u64 = WAL_SEGMENT_BYTES_DEFAULT as u64, bytes(64 * KIB..=GIB);

        /// The memory budget. With 0, it is the limit of the control group, or the memory of the machine. Settings that are `None` get
        /// their [share](crate::MemoryShares) of it.
        memory_bytes_max: u64 = 0, bytes(0..=TIB);
        /// Memory for recent log entries.
        wal_cache_bytes: Option<u64> = None, bytes(64 * KIB..=64 * GIB);
        /// Memory for cached values.
        cache_bytes: Option<u64> = None, bytes(0..=TIB);
        /// Memory for RocksDB's block cache.
        block_cache_bytes: Option<u64> = None, bytes(MIB..=TIB);
        /// Memory for one of RocksDB's write buffers.
        write_buffer_bytes: Option<u64> = None, bytes(64 * KIB..=4 * GIB);

        /// The node has no room for values if less than this is free, besides what compactions need. A twentieth of the file system
        /// applies instead if that is less. With 0, there is no such limit.
        disk_free_bytes_min: u64 = 256 * MIB, bytes(0..=TIB);
        /// The node reserves at most this much space for a start, for deletes and for the end of leases on a full disk.
        ballast_bytes: u64 = 512 * MIB, bytes(0..=TIB);

        /// After this many restarts of one actor within `restart_window_ms`, the next failure stops the node.
        restarts_max: u64 = 3, number(0..=1_000);
        restart_window_ms: u64 = MINUTE_MS, millis(1_000..=HOUR_MS);

        /// The number of HTTP threads. With 0, there is one for every two processors, as far as the memory budget allows.
        http_workers: u64 = 0, number(0..=256);
        /// With more concurrent requests, new ones get status 429.
        requests_in_flight_max: Option<u64> = None, number(1..=1_000_000);
        /// Each port for clients accepts this many connections, if the process may open enough files.
        connections_max: Option<u64> = None, number(1..=1_000_000);
        /// Timeout of requests that do not specify one.
        request_timeout_ms: u64 = REQUEST_TIMEOUT_MS_DEFAULT, millis(1..=REQUEST_TIMEOUT_MS_MAX);
        /// Time without events after which a watch on the etcd port reports its revision, if it has asked for that.
        watch_progress_interval_ms: u64 = 5_000, millis(100..=HOUR_MS);
        value_bytes_max: u64 = VALUE_BYTES_MAX_DEFAULT as u64, bytes(1..=VALUE_BYTES_MAX_MAX as u64);
        /// How long a stopping node waits for running requests.
        shutdown_drain_ms_max: u64 = 4_000, millis(0..=SHUTDOWN_DRAIN_MS_MAX_MAX);
    }

    #[derive(Copy)]
    struct RaftOptions in config.raft {
        timing: Timing = Timing::default();
        /// Without pre-vote, a node that loses the leader raises the term at once. It is turned off only in benchmarks.
        pre_vote: bool = true, boolean();
        /// A snapshot is taken after this many log entries.
        snapshot_logs_since_last: u64 = 100_000, number(1..=1_000_000_000);
        /// A snapshot is also taken after this many bytes of the log.
        snapshot_bytes_since_last: u64 = 256 * MIB, bytes(64 * KIB..=TIB);
        /// This many log entries are kept from before a snapshot, so that a follower that is slightly behind needs no snapshot.
        snapshot_logs_to_keep: u64 = 100_000, number(0..=1_000_000_000);
        /// The entries that are kept from before a snapshot have at most this many bytes.
        snapshot_bytes_to_keep: u64 = 128 * MIB, bytes(0..=TIB);
        /// Snapshots are sent to all peers together at this rate. With 0, the rate follows the machine and the latency of writes.
        snapshot_bytes_per_second_max: u64 = 0, bytes(0..=TIB);
        /// One append request has at most this many entries.
        append_entries_max: u64 = 512, number(1..=65_536);
        /// The bytes in flight to one peer are limited to those of this many appends of the largest size.
        appends_in_flight_max: usize = 8;
        autopilot: Autopilot = Autopilot::default();
        /// How long a voter of higher priority must have been fit to lead before leadership moves to it, in milliseconds.
        priority_delay_ms: u64 = 10_000, millis(1_000..=HOUR_MS) as "leader_priority_delay_ms";
        /// Time between two comparisons of this node's state with the others', in milliseconds; 0 turns them off.
        consistency_check_interval_ms: u64 = 10_000, millis(0..=DAY_MS);
        scrub: ScrubOptions = ScrubOptions::default();
        history: HistoryOptions = HistoryOptions::default();
    }

    /// Raft's timeouts, in milliseconds.
    #[derive(Copy)]
    struct Timing in config.raft.timing {
        heartbeat_interval_ms: u64 = 50, millis(1..=MINUTE_MS);
        /// A follower without contact to a leader starts an election after a random time between this and
        /// `election_timeout_ms_max` (Ongaro and Ousterhout 2014, §5.2). For as long it votes for no other node.
        election_timeout_ms_min: u64 = 250, millis(10..=MINUTE_MS);
        election_timeout_ms_max: u64 = 400, millis(20..=2 * MINUTE_MS);
    }

    /// The rules by which the leader changes the membership by itself.
    #[derive(Copy)]
    struct Autopilot in config.raft.autopilot {
        /// A learner may be promoted if its last contact was at most this long ago, in milliseconds.
        contact_ms_max: u64 = 2_000, millis(1..=MINUTE_MS) as "promotion_contact_ms_max";
        /// A learner that lacks at most this many entries has caught up. A follower that keeps up lacks the entries of one round
        /// trip: 80 ms of 50,000 writes per second.
        trailing_entries_max: u64 = 4_096, number(0..=1_000_000_000) as "promotion_trailing_entries_max";
        /// How long a learner must have met both conditions without interruption, in milliseconds.
        stable_ms_min: u64 = 0, millis(0..=10 * MINUTE_MS) as "promotion_stable_ms_min";
        /// A member is removed after this many milliseconds without contact. With 0, members are never removed.
        dead_member_timeout_ms: u64 = 0, millis(0..=30 * DAY_MS);
    }

    /// How data at rest are verified in the background.
    #[derive(Copy)]
    struct ScrubOptions in config.raft.scrub {
        /// Time between two verifications, in milliseconds; 0 turns them off.
        interval_ms: u64 = DAY_MS, millis(0..=366 * DAY_MS) as "scrub_interval_ms";
        bytes_per_second_max: u64 = 16 * MIB, bytes(64 * KIB..=TIB) as "scrub_bytes_per_second_max";
    }

    /// How much history of the keys the leader keeps, unless the cluster has these settings.
    #[derive(Copy)]
    struct HistoryOptions in config.raft.history {
        retention_ms: u64 = 3_600_000, millis(0..=366 * DAY_MS) as "history_retention";
        /// This many revisions are kept whatever their age.
        revisions_min: u64 = 10_000, number(0..=1_000_000_000) as "history_revisions_min";
        /// This limit takes precedence over the two above. Half of it is readable.
        bytes_max: u64 = 2048 * MIB, bytes(64 * KIB..=TIB) as "history_bytes_max";
        /// What this node can hold, whatever the settings allow.
        capacity_bytes: u64 = u64::MAX;
    }

    /// Thresholds of the health monitor.
    #[derive(Copy)]
    struct HealthOptions in config.health {
        /// Time between two checks of all components.
        probe_interval: Duration = Duration::from_millis(100), duration(10..=10_000) as "health_probe_interval_ms";
        /// An actor is degraded if a probe waits this long for its response.
        probe_degraded: Duration = Duration::from_millis(250), duration(10..=MINUTE_MS) as "health_probe_degraded_ms";
        /// An actor has failed, and is restarted, if a probe waits this long for its response while the actor's thread stands
        /// still.
        probe_failed: Duration = Duration::from_millis(700), duration(20..=MINUTE_MS) as "health_probe_failed_ms";
        /// How many better checks in a row it takes until a component is reported as better.
        good_looks_min: u64 = 3, number(1..=1_000) as "health_good_looks_min";
        /// The store is degraded if a read from the storage engine takes this long.
        store_read_degraded: Duration = Duration::from_secs(1), duration(10..=10 * MINUTE_MS) as "health_store_read_degraded_ms";
        /// The store is degraded if an applied write is not in the storage engine after this time. It usually takes less than a second.
        store_write_degraded: Duration = Duration::from_secs(3), duration(1_000..=10 * MINUTE_MS) as "health_store_write_degraded_ms";
        /// The store has failed if a read or a write lasts this long.
        store_failed: Duration = Duration::from_secs(10), duration(10..=10 * MINUTE_MS) as "health_store_failed_ms";
        /// The log is degraded if a running fsync, or the 99th percentile of recent ones, takes this long.
        fsync_degraded: Duration = Duration::from_millis(250), duration(1..=10 * MINUTE_MS) as "health_fsync_degraded_ms";
        /// The log has failed if a running fsync takes this long.
        fsync_failed: Duration = Duration::from_secs(2), duration(1..=10 * MINUTE_MS) as "health_fsync_failed_ms";
        /// The fsyncs of this period count as recent.
        fsync_window: Duration = Duration::from_secs(5);
        /// The node is degraded after this time without a leader, or as a leader without a quorum.
        leaderless_degraded: Duration = Duration::from_secs(1), duration(1..=10 * MINUTE_MS) as "health_leaderless_degraded_ms";
        /// A peer is reported after this time without a message from it.
        peer_silent_degraded: Duration = Duration::from_secs(1), duration(100..=10 * MINUTE_MS) as "health_peer_silent_degraded_ms";
        /// A peer lags if its leader sees that it lacks this many log entries.
        peer_lag_entries_degraded: u64 = 10_000, number(1..=1_000_000_000) as "health_peer_lag_degraded_entries";
        /// This node lags if it has not applied this many committed entries.
        apply_lag_entries_degraded: u64 = 10_000, number(1..=1_000_000_000) as "health_apply_lag_degraded_entries";
        /// How long a lag must last before it is reported.
        lag_degraded: Duration = Duration::from_secs(1), duration(1..=10 * MINUTE_MS) as "health_lag_degraded_ms";
        /// A following cluster lags if it is this far behind its source.
        follow_lag_degraded: Duration = Duration::from_secs(10);
        /// The node is degraded if its open files reach this percentage of the limit.
        open_files_percent_degraded: u64 = 80, number(1..=98) as "health_open_files_degraded_percent";
        /// The process may use this many bytes of memory. With 0, the memory budget applies.
        memory_bytes_max: u64 = 0, bytes(0..=TIB) as "health_memory_max_bytes";
        /// The node is degraded if it uses this percentage of that memory. With 0, the memory is not checked.
        memory_percent_degraded: u64 = 90, number(0..=100) as "health_memory_degraded_percent";
        /// A clock jump is reported if the wall clock and the monotonic clock advance by amounts that differ this much.
        clock_jump_degraded: Duration = Duration::from_millis(500), duration(1..=HOUR_MS) as "health_clock_jump_degraded_ms";
        /// A pause is reported if the process was not run for this long.
        pause_degraded: Duration = Duration::from_secs(1), duration(100..=HOUR_MS) as "health_pause_degraded_ms";
        /// How long a clock jump, a pause or a connection above a limit is reported after it happened.
        incident_shown: Duration = Duration::from_secs(30);
    }
}

impl Config {
    pub fn limits(&self) -> Limits {
        Limits { value_bytes_max: self.value_bytes_max as usize, ..Limits::default() }
    }

    /// Returns the data directory, unless the node keeps everything in memory.
    pub fn disk_dir(&self) -> Option<PathBuf> {
        (!self.inmem).then(|| self.data_dir.clone())
    }
}

impl Timing {
    /// Returns how long a leader serves [`vaultdb_kv::Consistency::Lease`] reads after a quorum confirmed it. This is a quarter shorter
    /// than [`Timing::vote_pause`], which allows one node's clock to run that much faster than another's.
    pub fn read_lease(&self) -> Duration {
        self.vote_pause() * 3 / 4
    }

    /// Returns how long a node votes for nobody else after it heard from a leader. That moment is not
    /// stored, so a restarted node waits as long before its first vote.
    pub fn vote_pause(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_min)
    }

    pub fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_max)
    }
}

impl HistoryOptions {
    /// Returns these options with the values that the cluster has set.
    pub fn with(self, settings: &Settings) -> Self {
        let number =
            |setting, own| settings.get(setting).and_then(|(value, _)| value.number()).unwrap_or(own);
        Self {
            retention_ms: number(ClusterSetting::HistoryRetention, self.retention_ms),
            revisions_min: number(ClusterSetting::HistoryRevisionsMin, self.revisions_min),
            bytes_max: number(ClusterSetting::HistoryBytesMax, self.bytes_max).min(self.capacity_bytes),
            ..self
        }
    }
}

impl Autopilot {
    /// Returns `None` if members are never removed.
    pub fn removal_timeout_ms(&self) -> Option<u64> {
        Some(self.dead_member_timeout_ms).filter(|ms| *ms > 0)
    }
}
