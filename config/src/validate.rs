//! The rules between settings. The range of each setting is checked when it is parsed.

use vaultdb_kv::member::is_loopback;

use crate::error::{ConfigError, Location, Locations};
use crate::schema::Config;

/// The shortest election timeout must span this many heartbeats, so that a few lost ones do not start an election.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// A member must be silent for this many election timeouts before it is removed, so that a failover or a restart is not enough.
const ELECTIONS_PER_REMOVAL_MIN: u64 = 5;

pub(crate) fn validate(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    check_required(config)?;
    check_cluster(config, locations)?;
    check_restore(config, locations)?;
    check_site(config, locations)?;
    check_backup(config, locations)?;
    check_etcd(config, locations)?;
    check_security(config, locations)?;
    check_health(config, locations)?;
    check_elections(config, locations)?;
    check_restoring_peers(config, locations)
}

fn check_required(config: &Config) -> Result<(), ConfigError> {
    if config.id.is_empty() {
        return Err(ConfigError::Missing {
            what: "the node's name",
            flag: "the flag -id",
            variable: "VAULTDB_ID",
            key: "id",
        });
    }
    if config.data_dir.as_os_str().is_empty() && !config.inmem {
        return Err(ConfigError::Missing {
            what: "the data directory",
            flag: "the argument <data-dir>",
            variable: "VAULTDB_DATA_DIR",
            key: "data_dir",
        });
    }
    Ok(())
}

/// Fails with `reason` unless `is_valid`. The error names the first of `keys` that the user has set.
fn check(
    locations: &Locations,
    is_valid: bool,
    keys: &[&'static str],
    reason: String,
) -> Result<(), ConfigError> {
    match is_valid {
        true => Ok(()),
        false => Err(ConfigError::Value { location: locations.of(keys), reason }),
    }
}

fn check_cluster(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let reason = format!("\"{}\" is already the HTTP address: use another port", config.raddr);
    check(locations, config.haddr != config.raddr, &["raddr", "haddr"], reason)?;

    let expect = config.bootstrap_expect;
    let peers = config.peers.len() as u64;
    let reason = "join and bootstrap_expect cannot be combined: remove one of them".into();
    check(locations, expect == 0 || config.join.is_empty(), &["bootstrap_expect"], reason)?;

    // Nodes that do not know all others could form two clusters.
    let others = expect.saturating_sub(1);
    let reason = format!(
        "bootstrap_expect is {expect}, but peers has {peers} addresses: list all {expect} nodes or the other {others}"
    );
    check(locations, peers == expect || peers == others, &["peers", "bootstrap_expect"], reason)
}

fn check_restore(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let keys = ["restore_identity", "restore_to", "restore_cluster"];
    let has_options = keys.iter().any(|key| locations.0.contains_key(key));
    let reason = "nothing is restored: remove it, or also set restore_from".into();
    check(locations, config.restore_from.is_some() || !has_options, &keys, reason)
}

/// Only its peers can tell a node that has lost its disk from one whose cluster is gone. In etcd mode, etcd's flags name them later.
fn check_restoring_peers(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let has_peers = config.mode.is_etcd() || (config.bootstrap_expect > 1 && !config.inmem);
    let reason = "needs a data directory, and bootstrap_expect and peers of at least 2 nodes: for a single node, use `vaultdb restore`";
    check(locations, config.restore_from.is_none() || has_peers, &["restore_from"], reason.into())
}

fn check_site(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let reason = "a tiebreaker votes, and a learner does not: remove tiebreaker or learner".into();
    check(locations, !(config.tiebreaker && config.learner), &["tiebreaker"], reason)?;

    let reason =
        "a tiebreaker leads only while no other voter can: remove tiebreaker or leader_priority".into();
    check(locations, !config.tiebreaker || config.leader_priority == 0, &["leader_priority"], reason)
}

fn check_backup(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let reason = "the continuous backup is off: also set backup_to".into();
    check(
        locations,
        locations.0.contains_key("backup_to") || config.backup_recipient.is_empty(),
        &["backup_recipient"],
        reason,
    )
}

fn check_etcd(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let Some(address) = &config.etcd_addr else {
        let reason = "the etcd port is off: also set etcd_addr".into();
        return check(locations, config.advertise_etcd_addr.is_none(), &["advertise_etcd_addr"], reason);
    };
    let reason = format!("\"{address}\" is already the HTTP or Raft address: use another port");
    check(locations, ![&config.haddr, &config.raddr].contains(&address), &["etcd_addr"], reason)
}

fn check_security(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let secure_key = ["cluster_secret_file", "join_token", "tls_cert", "tls_client_ca", "jwt_keys"]
        .into_iter()
        .find(|key| locations.0.contains_key(key))
        .or((!config.jwt_other_issuers.is_empty()).then_some("jwt_other_issuers"));
    let reason = format!("cannot be combined with {}: remove one of them", secure_key.unwrap_or_default());
    check(locations, !config.insecure || secure_key.is_none(), &["insecure"], reason)?;

    let has_authority =
        config.client_cert_grants == vaultdb_kv::ClientCertGrants::User || config.tls_client_ca.is_some();
    let reason = "\"all\" applies to the certificates of tls_client_ca: also set that".into();
    check(locations, has_authority, &["client_cert_grants"], reason)?;

    let has_keys = config.jwt_keys.is_some();
    let has_issuer = !config.jwt_issuer.is_empty();
    let are_together = has_issuer == has_keys && config.jwt_audience.is_some() == has_keys;
    let reason = "jwt_keys, jwt_issuer and jwt_audience must be set together".into();
    check(locations, are_together, &["jwt_keys", "jwt_issuer", "jwt_audience"], reason)?;

    let ca = config.tls_ca.is_some();
    let cert = config.tls_cert.is_some();
    let key = config.tls_key.is_some();
    // Client commands have this variable, too.
    let is_of_clients = matches!(locations.0.get("tls_ca"), Some(Location::Variable { .. })) && !cert;
    let reason = "tls_ca, tls_cert and tls_key must be set together".into();
    check(locations, cert == key && (ca == cert || is_of_clients), &["tls_cert", "tls_key", "tls_ca"], reason)
}

/// A component is degraded before it has failed.
fn check_health(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let probe = ("health_probe_failed_ms", config.health.probe_failed);
    let store = ("health_store_failed_ms", config.health.store_failed);
    let fsync = ("health_fsync_failed_ms", config.health.fsync_failed);
    for ((key, failed), (degraded_key, degraded)) in [
        (probe, ("health_probe_degraded_ms", config.health.probe_degraded)),
        (probe, ("health_probe_interval_ms", config.health.probe_interval)),
        (store, ("health_store_read_degraded_ms", config.health.store_read_degraded)),
        (store, ("health_store_write_degraded_ms", config.health.store_write_degraded)),
        (fsync, ("health_fsync_degraded_ms", config.health.fsync_degraded)),
    ] {
        let failed = failed.as_millis();
        let degraded = degraded.as_millis();
        let reason = format!("{failed} is not greater than {degraded_key}, which is {degraded}");
        check(locations, failed > degraded, &[key, degraded_key], reason)?;
    }
    Ok(())
}

fn check_elections(config: &Config, locations: &Locations) -> Result<(), ConfigError> {
    let heartbeat = config.raft.timing.heartbeat_interval_ms;
    let min = config.raft.timing.election_timeout_ms_min;
    let max = config.raft.timing.election_timeout_ms_max;
    let factor = HEARTBEATS_PER_ELECTION_MIN;
    let reason = format!("{min} is less than {factor} times heartbeat_interval_ms, which is {heartbeat}");
    check(locations, min >= heartbeat.saturating_mul(factor), &["election_timeout_ms_min"], reason)?;

    // Candidates with the same timeout would split the vote again and again.
    let reason = format!("{max} is not greater than election_timeout_ms_min, which is {min}");
    check(locations, max > min, &["election_timeout_ms_max"], reason)?;

    let removal = config.raft.autopilot.dead_member_timeout_ms;
    let factor = ELECTIONS_PER_REMOVAL_MIN;
    let reason = format!(
        "{removal} is less than {factor} times election_timeout_ms_max, which is {max}; 0 never removes members"
    );
    let is_valid = removal == 0 || removal >= max.saturating_mul(factor);
    check(locations, is_valid, &["dead_member_timeout_ms"], reason)
}

/// Returns the first address at which other machines may reach the node.
pub fn public_address(config: &Config) -> Option<&str> {
    let Config { haddr, raddr, advertise_haddr, advertise_raddr, .. } = config;
    let etcd = config.advertise_etcd_addr.iter().chain(&config.etcd_addr);
    [advertise_haddr, haddr, advertise_raddr, raddr]
        .into_iter()
        .chain(etcd)
        .find(|address| !is_loopback(address))
        .map(String::as_str)
}

/// Returns a line for the log about each valid setting that is probably a mistake.
pub fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = config.notices.clone();
    let etcd = config.advertise_etcd_addr.iter().map(|address| ("advertise_etcd_addr", address));
    for (key, address) in
        [("advertise_haddr", &config.advertise_haddr), ("advertise_raddr", &config.advertise_raddr)]
            .into_iter()
            .chain(etcd)
    {
        if address.starts_with("0.0.0.0:") || address.starts_with("[::]:") {
            warnings.push(format!(
                "{key} is \"{address}\", which other machines cannot connect to: set --{}",
                key.replace('_', "-")
            ));
        }
    }
    let is_own = |address: &String| *address == config.haddr || *address == config.advertise_haddr;
    if !config.join.is_empty() && config.join.iter().all(is_own) {
        warnings.push(format!(
            "join has only this node's own address ({}): no other node can admit it",
            config.join.join(",")
        ));
    }
    if config.insecure {
        let etcd = config.etcd_addr.as_ref().map(|address| format!(", {address}")).unwrap_or_default();
        warnings.push(format!(
            "insecure is on: anyone who can connect to {}{etcd} or {} can read and change all data",
            config.haddr, config.raddr
        ));
    }
    if config.inmem {
        warnings.push("inmem is on: a restart of this node loses its data".into());
    }
    warnings
}
