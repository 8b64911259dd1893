//! Derives from the configuration the options of each crate.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use vaultdb_actors::{connections_max, NodeInfo, Options, SpaceOptions};
use vaultdb_client::Client;
use vaultdb_config::{founding_wait, public_address, Config, MemoryShares};
use vaultdb_consensus::bootstrap::facts::Entry;
use vaultdb_consensus::bootstrap::{BootOptions, Restorer};
use vaultdb_consensus::{NodeOptions, RaftOptions, Site};
use vaultdb_edge::{EdgeOptions, PortOptions};
use vaultdb_etcd::{EtcdConnector, EtcdOptions};
use vaultdb_kv::disk::DiskSettings;
use vaultdb_kv::{DiskBudget, MemberAddr};
use vaultdb_storage::{LogOptions, StoreOptions};
use vaultdb_web::WebOptions;

use crate::etcd_mode::EtcdSetup;
use crate::memory::Memory;
use crate::security::Security;

/// Without a disk, the history is in memory, and once more in the snapshot.
const INMEM_HISTORY_BYTES_MAX: u64 = 32 << 20;

/// All that is known of a node before its parts start.
#[derive(Clone, Copy)]
pub struct NodeSetup<'a> {
    pub config: &'a Config,
    pub memory: &'a Memory,
    /// This is `None` without a cluster secret.
    pub security: Option<&'a Security>,
    /// What etcd's flags add to the configuration. This is `None` unless `config.mode` is etcd mode.
    pub etcd: Option<&'a EtcdSetup>,
}

impl NodeSetup<'_> {
    pub fn info(self) -> NodeInfo {
        let MemberAddr { raft, http } = member_addr(self.config);
        NodeInfo {
            name: self.config.id.clone(),
            haddr: http,
            raddr: raft,
            version: env!("CARGO_PKG_VERSION"),
        }
    }

    pub fn actor_options(self) -> Options {
        let Self { config, memory, security, etcd } = self;
        let base = Options::new(config, memory.shares);
        let quota_bytes = etcd.and_then(|etcd| etcd.quota_bytes);
        let space = |dir| SpaceOptions::new(dir, DiskSettings { quota_bytes, ..disk_settings(config) });
        Options {
            memory: memory.budget,
            data_dir: config.disk_dir(),
            space: config.disk_dir().map(space),
            disk_budget: Arc::new(DiskBudget::new(&config.id, base.faults.clone())),
            cluster_secrets: security.map(|security| security.cluster_secrets.clone()),
            certificates: security.map(|security| security.certificates.clone()),
            jwt_concerns: self.jwt_concerns(),
            session_ttl: etcd.map_or(base.session_ttl, |etcd| etcd.tokens.session_ttl),
            refuses_passwords: etcd.is_some_and(|etcd| etcd.tokens.refuses_passwords),
            source_connector: Some(Arc::new(EtcdConnector)),
            ..base
        }
    }

    fn jwt_concerns(self) -> Option<watch::Receiver<Vec<String>>> {
        match self.etcd {
            // As in etcd, the key is read only at the start, so the concern never changes.
            Some(etcd) => Some(watch::channel(vec![etcd.tokens.concern.clone()?]).1),
            None => Some(self.security?.jwt.as_ref()?.concerns()),
        }
    }

    /// Both ports get the same rules for certificates, so the HTTP port admits nobody whom the strictest client URL refuses.
    pub fn edge_options(self) -> EdgeOptions {
        let certificates = match self.etcd {
            Some(etcd) => etcd.client_certificates.clone(),
            None => self.security.map(|security| security.client_certificates.clone()),
        };
        let jwt = match self.etcd {
            Some(etcd) => etcd.tokens.jwt.clone(),
            None => self.security.and_then(|security| security.jwt.clone()),
        };
        EdgeOptions { certificates, jwt, ..EdgeOptions::new(self.config, &self.memory.shares) }
    }

    pub fn port_options(self) -> PortOptions {
        let tls = self.security.map(|security| security.certificates.http_server());
        PortOptions { tls, ..PortOptions::new(self.config, &self.memory.shares) }
    }

    pub fn web_options(self, mut port: PortOptions) -> WebOptions {
        let Self { config, security, .. } = self;
        if let Some(etcd) = self.etcd {
            port.tls.clone_from(&etcd.http_port.tls);
            port.limits.txn_list_max = port.limits.txn_list_max.min(etcd.txn_list_max);
        }
        let credentials = security.map(Security::credentials).unwrap_or_default();
        WebOptions {
            port,
            security: security.map(Security::web),
            client: Client::of_node(vaultdb_client::Limits::default(), credentials),
            // The dashboard's warning is about the cluster secret, which etcd mode does not have.
            insecure: security.is_none() && !config.mode.is_etcd() && public_address(config).is_some(),
            read_consistency: config.read_consistency,
            ..WebOptions::new(&config.id)
        }
    }

    pub fn etcd_options(self, mut port: PortOptions) -> EtcdOptions {
        let config = self.config;
        let shares = &self.memory.shares;
        port.connections_max = port.connections_max.min(connections_max(shares.workers));
        port.limits.txn_list_max = self.etcd.map_or(port.limits.txn_list_max, |etcd| etcd.txn_list_max);
        let flags = self.etcd.map(|etcd| etcd.limits.clone()).unwrap_or_default();
        let streams_of_flag = flags.connection_streams_max.unwrap_or(usize::MAX);
        EtcdOptions {
            port,
            advertised: config.advertise_etcd_addr.clone().unwrap_or_default(),
            workers: shares.workers,
            streams_max: shares.streams,
            connection_streams_max: shares.connection_streams.min(streams_of_flag) as u32,
            stream_window_bytes: shares.stream_window_bytes as u32,
            backlog_bytes_max: shares.backlog_bytes,
            progress_interval: Duration::from_millis(config.watch_progress_interval_ms),
            snapshots_in_etcd_format: config.mode.is_etcd(),
            flags,
            scratch_dir: config.disk_dir().unwrap_or_else(std::env::temp_dir),
        }
    }

    /// Consensus shares the faults, the disk budget and the notice with the actors.
    pub fn boot_options(
        self,
        restorer: Option<Arc<dyn Restorer>>,
        raft_listeners: Vec<TcpListener>,
        Options { faults, disk_budget, start_notice, .. }: &Options,
    ) -> BootOptions {
        let Self { config, memory: Memory { shares, .. }, security, etcd } = self;
        let mut raft = RaftOptions { appends_in_flight_max: shares.appends_in_flight, ..config.raft };
        if config.inmem {
            raft.history.capacity_bytes = INMEM_HISTORY_BYTES_MAX;
        }
        let node = NodeOptions {
            mode: config.mode,
            data_dir: config.disk_dir(),
            site: Site {
                zone: config.zone.clone(),
                leader_priority: config.leader_priority,
                is_tiebreaker: config.tiebreaker,
            },
            raft,
            store: store_options(shares),
            log: LogOptions {
                faults: faults.clone(),
                place: etcd.and_then(|etcd| etcd.layout.wal_dir.clone()),
                ..log_options(config, shares)
            },
            share_reads: config.read_sharing,
            disk_budget: disk_budget.clone(),
            faults: faults.clone(),
        };
        let (entry, peers) = match config.bootstrap_expect {
            expect @ 2.. => (Entry::Form { expect: expect as usize }, config.peers.clone()),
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
            foreign: etcd.and_then(|etcd| etcd.foreign.clone()),
            forces: etcd.is_some_and(|etcd| etcd.forces_new_cluster),
            has_lost_files: etcd.is_some_and(|etcd| etcd.layout.has_retired_etcd()),
            founding_wait: founding_wait(config),
            notice: start_notice.clone(),
            learner: config.learner,
            raft_listeners,
            peer_certificate: etcd.and_then(|etcd| etcd.peer_certificate.clone()),
            rebuild_after_corruption: config.rebuild_after_corruption,
            cluster_secrets: security.map(|security| security.cluster_secrets.clone()),
            certificates: security.map(|security| security.certificates.clone()),
        }
    }
}

/// Returns the addresses that other nodes dial.
pub fn member_addr(config: &Config) -> MemberAddr {
    MemberAddr { raft: config.advertise_raddr.clone(), http: config.advertise_haddr.clone() }
}

pub fn disk_settings(config: &Config) -> DiskSettings {
    DiskSettings {
        free_bytes_min: config.disk_free_bytes_min,
        ballast_bytes: config.ballast_bytes,
        quota_bytes: None,
    }
}

pub fn store_options(shares: &MemoryShares) -> StoreOptions {
    StoreOptions {
        cache_bytes: shares.cache_bytes,
        block_cache_bytes: shares.block_cache_bytes,
        write_buffer_bytes: shares.write_buffer_bytes,
        pending_bytes_max: shares.write_behind_bytes,
        header_bytes_max: shares.header_bytes,
        discarded_keys_max: shares.idempotency_keys,
        ..StoreOptions::default()
    }
}

pub fn log_options(config: &Config, shares: &MemoryShares) -> LogOptions {
    LogOptions {
        segment_bytes: config.wal_segment_bytes as usize,
        cache_bytes: shares.wal_cache_bytes,
        queue_bytes_max: shares.wal_queue_bytes,
        ..LogOptions::default()
    }
}
