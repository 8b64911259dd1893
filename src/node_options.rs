//! From the configuration to the options of each crate.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use vaultdb_actors::{connections_max, HealthOptions, NodeInfo, Options, SpaceOptions};
use vaultdb_client::Client;
use vaultdb_config::{founding_wait, Config, MemoryShares};
use vaultdb_consensus::bootstrap::facts::Entry;
use vaultdb_consensus::bootstrap::{BootOptions, Restorer};
use vaultdb_consensus::{
    Autopilot, HistoryOptions, NodeMode, NodeOptions, RaftOptions, ScrubOptions, Site, Timing,
};
use vaultdb_edge::EdgeOptions;
use vaultdb_etcd::{EtcdConnector, EtcdOptions};
use vaultdb_kv::{DiskBudget, Faults, Limits, MemberAddr};
use vaultdb_storage::{LogOptions, StoreOptions};
use vaultdb_web::WebOptions;

use crate::etcd_mode::EtcdMode;
use crate::memory::Memory;
use crate::security::Security;

pub fn node_info(config: &Config) -> NodeInfo {
    NodeInfo {
        name: config.id.clone(),
        haddr: config.advertise_haddr.clone(),
        raddr: config.advertise_raddr.clone(),
        version: env!("CARGO_PKG_VERSION"),
    }
}

fn usize_of(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

fn limits(config: &Config) -> Limits {
    Limits { value_bytes_max: usize_of(config.value_bytes_max), ..Limits::default() }
}

pub fn actor_options(
    config: &Config,
    Memory { budget, shares }: &Memory,
    security: Option<&Security>,
    faults: Arc<Faults>,
    disk_budget: Arc<DiskBudget>,
) -> Options {
    let space =
        || SpaceOptions::new(config.data_dir.clone(), config.disk_free_bytes_min, config.ballast_bytes);
    Options {
        memory: *budget,
        pending_bytes_max: shares.pending_bytes,
        disk_reads_max: shares.disk_reads,
        scans_max: shares.scans,
        streamed_listings_max: shares.streamed_listings,
        watchers_max: shares.watchers,
        watch_bytes_max: shares.watch_bytes,
        answer_bytes_max: shares.answer_bytes,
        leases_max: shares.leases,
        fault_injection: config.enable_fault_injection,
        faults,
        data_dir: data_dir(config),
        share_reads: config.read_sharing,
        space: (!config.inmem).then(space),
        disk_budget,
        health: health_options(config),
        restarts_max: usize_of(config.restarts_max),
        restart_window: Duration::from_millis(config.restart_window_ms),
        cluster_secrets: security.map(|security| security.cluster_secrets.clone()),
        certificates: security.map(|security| security.certificates.clone()),
        source_connector: Some(Arc::new(EtcdConnector)),
        limits: limits(config),
        ..Options::default()
    }
}

fn health_options(config: &Config) -> HealthOptions {
    HealthOptions {
        probe_interval: Duration::from_millis(config.health_probe_interval_ms),
        probe_degraded: Duration::from_millis(config.health_probe_degraded_ms),
        probe_failed: Duration::from_millis(config.health_probe_failed_ms),
        good_looks_min: u32::try_from(config.health_good_looks_min).unwrap_or(u32::MAX),
        store_read_degraded: Duration::from_millis(config.health_store_read_degraded_ms),
        store_write_degraded: Duration::from_millis(config.health_store_write_degraded_ms),
        store_failed: Duration::from_millis(config.health_store_failed_ms),
        fsync_degraded: Duration::from_millis(config.health_fsync_degraded_ms),
        fsync_failed: Duration::from_millis(config.health_fsync_failed_ms),
        leaderless_degraded: Duration::from_millis(config.health_leaderless_degraded_ms),
        peer_silent_degraded: Duration::from_millis(config.health_peer_silent_degraded_ms),
        peer_lag_entries_degraded: config.health_peer_lag_degraded_entries,
        apply_lag_entries_degraded: config.health_apply_lag_degraded_entries,
        lag_degraded: Duration::from_millis(config.health_lag_degraded_ms),
        open_files_percent_degraded: config.health_open_files_degraded_percent,
        memory_bytes_max: match config.health_memory_max_bytes {
            0 => config.memory_bytes_max,
            bytes => bytes,
        },
        memory_percent_degraded: config.health_memory_degraded_percent,
        clock_jump_degraded: Duration::from_millis(config.health_clock_jump_degraded_ms),
        pause_degraded: Duration::from_millis(config.health_pause_degraded_ms),
        ..HealthOptions::default()
    }
}

pub fn edge_options(config: &Config, shares: &MemoryShares, security: Option<&Security>) -> EdgeOptions {
    let own_hosts = [&config.haddr, &config.advertise_haddr].into_iter();
    let own_hosts = own_hosts.chain(&config.etcd_addr).chain(&config.advertise_etcd_addr);
    EdgeOptions {
        certificates: security.map(|security| security.client_certificates.clone()),
        rate_limit_per_token: u32::try_from(config.rate_limit_per_token).ok().filter(|limit| *limit > 0),
        allowed_hosts: own_hosts.chain(&config.allowed_hosts).cloned().collect(),
        audit_log: config.audit_log.clone(),
        audit_writes: config.audit_writes,
        slow_request: Duration::from_millis(config.slow_request_ms),
        requests_in_flight_max: shares.requests_in_flight,
        body_bytes_in_flight_max: shares.body_bytes,
    }
}

pub fn web_options(config: &Config, shares: &MemoryShares, security: Option<&Security>) -> WebOptions {
    let credentials = security.map(Security::credentials).unwrap_or_default();
    WebOptions {
        tls: security.map(|security| security.certificates.http_server()),
        security: security.map(Security::web),
        client: Client::of_node(vaultdb_client::Limits::default(), credentials),
        metrics_public: config.metrics_public,
        is_tiebreaker: config.tiebreaker,
        insecure: security.is_none() && vaultdb_config::public_address(config).is_some(),
        limits: limits(config),
        connections_max: shares.connections,
        unsent_bytes_max: shares.unsent_bytes,
        read_consistency: config.read_consistency,
        request_timeout: Duration::from_millis(config.request_timeout_ms),
        shutdown_timeout: Duration::from_millis(config.shutdown_drain_ms_max),
        ..WebOptions::new(&config.id)
    }
}

/// The etcd port has the limits and the certificate of the HTTP port.
pub fn etcd_options(config: &Config, shares: &MemoryShares, web: &WebOptions) -> EtcdOptions {
    EtcdOptions {
        advertised: config.advertise_etcd_addr.clone().unwrap_or_default(),
        tls: web.tls.clone(),
        workers: shares.workers,
        limits: web.limits,
        metrics_public: config.metrics_public,
        is_tiebreaker: config.tiebreaker,
        connections_max: connections_max(shares.workers).min(web.connections_max),
        streams_max: shares.streams,
        connection_streams_max: shares.connection_streams as u32,
        stream_window_bytes: shares.stream_window_bytes as u32,
        backlog_bytes_max: shares.backlog_bytes,
        unsent_bytes_max: web.unsent_bytes_max,
        request_timeout: web.request_timeout,
        handshake_timeout: web.request_head_timeout,
        idle_timeout: web.keep_alive,
        stall_timeout: web.stall_timeout,
        tcp_user_timeout: web.tcp_user_timeout,
        shutdown_timeout: web.shutdown_timeout,
        progress_interval: Duration::from_millis(config.watch_progress_interval_ms),
        snapshots_in_etcd_format: false,
        flags: Default::default(),
        scratch_dir: if config.inmem { std::env::temp_dir() } else { config.data_dir.clone() },
    }
}

/// Without a disk, the history is in memory, and once more in the snapshot.
const INMEM_HISTORY_BYTES_MAX: u64 = 32 << 20;

fn raft_options(config: &Config, shares: &MemoryShares) -> RaftOptions {
    RaftOptions {
        timing: Timing {
            heartbeat_interval_ms: config.heartbeat_interval_ms,
            election_timeout_ms_min: config.election_timeout_ms_min,
            election_timeout_ms_max: config.election_timeout_ms_max,
        },
        pre_vote: config.pre_vote,
        snapshot_logs_since_last: config.snapshot_logs_since_last,
        snapshot_bytes_since_last: config.snapshot_bytes_since_last,
        snapshot_logs_to_keep: config.snapshot_logs_to_keep,
        snapshot_bytes_to_keep: config.snapshot_bytes_to_keep,
        snapshot_bytes_per_second_max: config.snapshot_bytes_per_second_max,
        append_entries_max: config.append_entries_max,
        appends_in_flight_max: shares.appends_in_flight,
        autopilot: autopilot(config),
        priority_delay_ms: config.leader_priority_delay_ms,
        consistency_check_interval_ms: config.consistency_check_interval_ms,
        history: HistoryOptions {
            retention_ms: config.history_retention,
            revisions_min: config.history_revisions_min,
            bytes_max: config.history_bytes_max,
            capacity_bytes: if config.inmem { INMEM_HISTORY_BYTES_MAX } else { u64::MAX },
        },
        scrub: ScrubOptions {
            interval_ms: config.scrub_interval_ms,
            bytes_per_second_max: config.scrub_bytes_per_second_max,
        },
    }
}

fn autopilot(config: &Config) -> Autopilot {
    Autopilot {
        contact_ms_max: config.promotion_contact_ms_max,
        trailing_entries_max: config.promotion_trailing_entries_max,
        stable_ms_min: config.promotion_stable_ms_min,
        dead_member_timeout_ms: Some(config.dead_member_timeout_ms).filter(|ms| *ms > 0),
    }
}

/// The addresses that other nodes dial.
pub fn member_addr(config: &Config) -> MemberAddr {
    MemberAddr { raft: config.advertise_raddr.clone(), http: config.advertise_haddr.clone() }
}

/// `None` for a node that keeps everything in memory.
fn data_dir(config: &Config) -> Option<PathBuf> {
    (!config.inmem).then(|| config.data_dir.clone())
}

/// Consensus shares the faults, the disk budget and the notice with the actors.
pub fn boot_options(
    (config, etcd_mode): (&Config, Option<&EtcdMode>),
    shares: &MemoryShares,
    security: Option<&Security>,
    restorer: Option<Arc<dyn Restorer>>,
    raft_listeners: Vec<TcpListener>,
    Options { faults, disk_budget, start_notice, .. }: &Options,
) -> BootOptions {
    let node = NodeOptions {
        mode: if etcd_mode.is_some() { NodeMode::Etcd } else { NodeMode::Native },
        data_dir: data_dir(config),
        site: Site {
            zone: config.zone.clone(),
            leader_priority: config.leader_priority,
            is_tiebreaker: config.tiebreaker,
        },
        raft: raft_options(config, shares),
        store: store_options(shares),
        log: LogOptions {
            faults: faults.clone(),
            place: etcd_mode.and_then(|mode| mode.layout.wal_dir.clone()),
            ..log_options(config, shares)
        },
        share_reads: config.read_sharing,
        disk_budget: disk_budget.clone(),
        faults: faults.clone(),
    };
    let (entry, peers) = match config.bootstrap_expect {
        expect @ 2.. => (Entry::Form { expect: usize_of(expect) }, config.peers.clone()),
        _ if config.join.is_empty() => (Entry::Alone, Vec::new()),
        _ => (Entry::Join, config.join.clone()),
    };
    BootOptions {
        node,
        name: config.id.clone(),
        addr: member_addr(config),
        entry,
        peers,
        restorer,
        foreign: etcd_mode.and_then(|mode| mode.foreign.clone()),
        forces: etcd_mode.is_some_and(|mode| mode.forces_new_cluster),
        has_lost_files: etcd_mode.is_some_and(|mode| mode.layout.has_retired_etcd()),
        founding_wait: founding_wait(config),
        notice: start_notice.clone(),
        learner: config.learner,
        raft_listeners,
        peer_certificate: etcd_mode.and_then(|mode| mode.peer_certificate.clone()),
        rebuild_after_corruption: config.rebuild_after_corruption,
        cluster_secrets: security.map(|security| security.cluster_secrets.clone()),
        certificates: security.map(|security| security.certificates.clone()),
    }
}

pub fn store_options(shares: &MemoryShares) -> StoreOptions {
    StoreOptions {
        cache_bytes: shares.cache_bytes,
        block_cache_bytes: shares.block_cache_bytes,
        write_buffer_bytes: shares.write_buffer_bytes,
        pending_bytes_max: shares.write_behind_bytes,
        header_bytes_max: shares.header_bytes,
        ..StoreOptions::default()
    }
}

pub fn log_options(config: &Config, shares: &MemoryShares) -> LogOptions {
    LogOptions {
        segment_bytes: usize_of(config.wal_segment_bytes),
        cache_bytes: shares.wal_cache_bytes,
        queue_bytes_max: shares.wal_queue_bytes,
        ..LogOptions::default()
    }
}
