//! `GET /metrics` returns the metrics of this node, for Prometheus.
//!
//! Invariant: an unknown value is left out, never shown as zero.

use vaultdb_actors::follow::FollowStatus;
use vaultdb_actors::process_stats::{LinuxStats, SystemStats};
use vaultdb_actors::{
    certificate_expiry, connection_usage, standing, watch_stats, ClusterStatus, ComponentHealth, EventCount,
    IntegrityStatus, MemoryBudget, NodeStatus, ReplicationStatus, ReplicationTotals, WatchStats,
    WorkerHandle, WriteTimes,
};
use vaultdb_edge::exposition::{identified, write_backup, write_quotas, write_tokens, Page, Seconds};
use vaultdb_edge::Caller;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::{unix_ms, DiskPlan, DiskState, Health, MemberRole};

use crate::response::reply::{Media, Reply};
use crate::worker::{Shared, Worker};

pub(crate) async fn metrics(worker: &Worker, caller: &Caller) -> Reply {
    let status = worker.node.status().await;
    let mut page = Page::default();
    if let Some(cluster) = &status.cluster {
        write_raft(&mut page, cluster);
        write_peers(&mut page, cluster);
        write_zones(&mut page, cluster);
        write_follow(&mut page, &status.follow);
    }
    write_totals(&mut page, &status.replication_totals);
    if let Some(replication) = &status.replication {
        write_pending(&mut page, replication);
    }
    write_store(&mut page, &status);
    if let Some(disk) = &status.disk {
        write_disk(&mut page, disk);
    }
    if let Some(times) = &status.write_times {
        write_times(&mut page, times);
    }
    if let Some(integrity) = &status.integrity {
        write_integrity(&mut page, integrity);
    }
    if let Some(backup) = &status.backup {
        write_backup(&mut page, backup);
    }
    let caller = identified(&worker.node, caller.clone()).await;
    write_quotas(&mut page, &worker.node, &caller).await;
    write_tokens(&mut page, &worker.node, &caller);
    write_components(&mut page, &status.health.components);
    write_events(&mut page, &worker.node.events().counts());
    write_watches(&mut page, watch_stats(&worker.node));
    write_process(&mut page, status.memory);
    write_ports(&mut page, &worker.node);
    write_http(&mut page, &worker.shared);
    write_etcd(&mut page, &worker.shared);
    Reply::bytes(Media::Metrics, page.text).at(status.store.revision)
}

fn write_raft(page: &mut Page, cluster: &ClusterStatus) {
    let leadership = &cluster.leadership;
    let has_leader = cluster.has_leader();
    let is_leader = has_leader && leadership.is_local;
    let totals = &cluster.transfer_totals;
    let agreement = &cluster.agreement;
    let voters = cluster.members.iter().filter(|member| member.role == MemberRole::Voter).count();
    page.gauge("vaultdb_server_has_leader", "Whether this node knows a leader.", u8::from(has_leader));
    page.gauge("vaultdb_server_is_leader", "Whether this node leads with a quorum.", u8::from(is_leader));
    page.gauge("vaultdb_raft_term", "Raft term.", leadership.term);
    page.gauge("vaultdb_raft_voters", "Voters in the cluster, as known to this node.", voters);
    page.gauge("vaultdb_raft_last_log_index", "Last log entry.", cluster.last_log);
    page.gauge("vaultdb_raft_committed_index", "Last committed log entry.", cluster.committed);
    page.gauge("vaultdb_raft_applied_index", "Last applied log entry.", cluster.applied);
    page.gauge("vaultdb_raft_snapshot_index", "Last log entry in the current snapshot.", cluster.snapshot);
    page.gauge("vaultdb_raft_purged_index", "Last purged log entry.", cluster.purged);
    page.counter("vaultdb_snapshot_sent_bytes_total", "Bytes of snapshots sent to peers.", totals.sent_bytes);
    let help = "Bytes of snapshots received from peers.";
    page.counter("vaultdb_snapshot_received_bytes_total", help, totals.received_bytes);
    page.counter("vaultdb_snapshot_installed_total", "Snapshots installed from peers.", totals.installed);
    let help = "Last log index at which a majority, this node included, had the same state.";
    page.gauge("vaultdb_integrity_compared_index", help, agreement.compared_index);
    let help = "Members whose state differs from this node's.";
    page.gauge("vaultdb_integrity_diverged", help, agreement.diverged.len());
}

fn write_peers(page: &mut Page, cluster: &ClusterStatus) {
    let peers = || cluster.members.iter().filter(|other| other.member.name != cluster.node.name);
    let help = "Log entries that a peer lacks. Leader only.";
    let mut family = page.family("vaultdb_replication_lag_entries", "gauge", help);
    for (peer, lag) in peers().filter_map(|peer| Some((&peer.member.name, peer.lag_entries?))) {
        family.value(&[("peer", peer)], lag);
    }
    let help = "Whether a peer responded recently.";
    let mut family = page.family("vaultdb_replication_peer_reachable", "gauge", help);
    for peer in peers() {
        family.value(&[("peer", &peer.member.name)], u8::from(peer.reachable));
    }
}

/// Writes the metrics of zones. The label is not called `zone`, because Prometheus often gives that label to its targets.
fn write_zones(page: &mut Page, cluster: &ClusterStatus) {
    let help = "Whether a quorum of reachable voters is outside a zone.";
    let mut family = page.family("vaultdb_zone_loss_survived", "gauge", help);
    for zone in cluster.zones() {
        family.value(&[("lost_zone", &zone.name)], u8::from(zone.survives_loss()));
    }
}

fn write_follow(page: &mut Page, follow: &FollowStatus) {
    let mut family = page.family("vaultdb_follow_phase", "gauge", "1 for the phase of following, else 0.");
    for phase in [Phase::None, Phase::Copying, Phase::Following, Phase::Halted, Phase::Stopped] {
        family.value(&[("phase", phase.name())], u8::from(phase == follow.phase));
    }
    for (name, help, count) in [
        (
            "vaultdb_follow_lag_revisions",
            "Revisions of the source that this node lacks.",
            follow.lag_revisions,
        ),
        ("vaultdb_follow_copied_keys", "Keys that the running copy has read.", follow.copied_keys),
        ("vaultdb_follow_source_keys", "Keys that the running copy has to read.", follow.source_keys),
    ] {
        if let Some(count) = count {
            page.gauge(name, help, count);
        }
    }
    if let Some(lag) = follow.lag {
        let help = "Time since this node last had all revisions of the source.";
        page.gauge("vaultdb_follow_lag_seconds", help, Seconds(lag.as_micros() as u64));
    }
}

fn write_totals(page: &mut Page, totals: &ReplicationTotals) {
    let help = "Leader changes that this node saw.";
    page.counter("vaultdb_server_leader_changes_total", help, totals.leader_changes);
    // These two counters were published in 0.2.0 without `_total`.
    page.counter(
        "vaultdb_raft_proposals_committed",
        "Writes through this node, committed.",
        totals.committed,
    );
    page.counter(
        "vaultdb_raft_proposals_failed",
        "Writes through this node, not acknowledged.",
        totals.failed,
    );
}

fn write_watches(page: &mut Page, stats: WatchStats) {
    page.gauge("vaultdb_watch_watchers", "Open watches, and reads that wait for a change.", stats.watchers);
    page.counter("vaultdb_watch_events_total", "Events delivered to watchers.", stats.events);
    let help = "Reads of the history for watchers that resume or are slow.";
    page.counter("vaultdb_watch_catch_up_reads_total", help, stats.catch_up_reads);
}

fn write_pending(page: &mut Page, replication: &ReplicationStatus) {
    let help = "Writes through this node without an outcome yet.";
    page.gauge("vaultdb_raft_proposals_pending", help, replication.pending);
    let help = "Bytes of keys and values of pending writes.";
    page.gauge("vaultdb_raft_proposals_pending_bytes", help, replication.pending_bytes);
}

fn write_store(page: &mut Page, status: &NodeStatus) {
    let store = &status.store;
    let cache = &status.store.cache;
    page.gauge("vaultdb_store_revision", "Revision of the local store.", store.revision);
    page.gauge("vaultdb_store_oldest_revision", "Oldest revision in the history.", store.oldest_revision);
    page.gauge("vaultdb_store_keys_estimate", "Estimated keys in the local store.", store.keys_estimate);
    page.gauge("vaultdb_leases", "Leases in the local store.", store.leases);
    page.gauge("vaultdb_leases_max", "Leases at which this node refuses new ones.", status.leases_max);
    page.gauge("vaultdb_store_disk_bytes", "Bytes of the local store on disk.", store.disk_bytes);
    page.counter("vaultdb_cache_hits_total", "Reads served from the cache.", cache.hits);
    page.counter("vaultdb_cache_misses_total", "Reads not served from the cache.", cache.misses);
    page.gauge("vaultdb_cache_entries", "Entries in the cache.", cache.entries);
    page.gauge("vaultdb_cache_bytes", "Bytes in the cache.", cache.bytes);
    let mut family =
        page.family("vaultdb_server_build_info", "gauge", "Always 1. The labels show the build.");
    family.value(&[("version", status.node.version)], 1);
    let uptime = Seconds(status.uptime_ms.saturating_mul(1_000));
    page.gauge("vaultdb_server_uptime_seconds", "Time since the process started.", uptime);
}

fn write_disk(page: &mut Page, disk: &DiskPlan) {
    page.gauge("vaultdb_disk_free_bytes", "Free bytes on the disk of the data directory.", disk.free_bytes);
    page.gauge("vaultdb_disk_total_bytes", "Size of the disk of the data directory.", disk.total_bytes);
    page.gauge(
        "vaultdb_disk_room_bytes",
        "Bytes that may be used before the disk is tight.",
        disk.room_bytes,
    );
    let help = "Whether this node has no room for new values.";
    page.gauge("vaultdb_disk_read_only", help, u8::from(!disk.is_open()));
    let mut family = page.family("vaultdb_disk_state", "gauge", "Whether the disk is in this state.");
    for state in DiskState::ALL {
        family.value(&[("state", state.as_str())], u8::from(disk.state == state));
    }
}

fn write_times(page: &mut Page, times: &WriteTimes) {
    if let Some(fsync) = &times.wal_fsync {
        let mut family =
            page.family("vaultdb_wal_fsync_duration_seconds", "histogram", "Syncs of the Raft log.");
        family.histogram(&[], fsync);
    }
    let help = "Round-trip time of the leader's heartbeats.";
    let mut family = page.family("vaultdb_raft_round_trip_duration_seconds", "histogram", help);
    family.histogram(&[], &times.round_trips);
    let help = "Stages of a write. Stage queue counts each write, the others each batch or append.";
    let mut family = page.family("vaultdb_write_stage_duration_seconds", "histogram", help);
    for (stage, times) in &times.stages {
        family.histogram(&[("stage", stage.as_str())], times);
    }
}

fn write_integrity(page: &mut Page, integrity: &IntegrityStatus) {
    let help = "Bytes at rest that were verified.";
    page.counter("vaultdb_integrity_scrubbed_bytes_total", help, integrity.scrubbed_bytes);
    let help = "Corruptions found, including the cause of a rebuild, and failed verifications.";
    page.counter("vaultdb_integrity_errors_total", help, integrity.errors);
    if let Some(at_ms) = integrity.last_scrub_ms {
        let help = "Unix time of the last complete verification of data at rest.";
        let at = Seconds(at_ms.saturating_mul(1_000));
        page.gauge("vaultdb_integrity_last_scrub_timestamp_seconds", help, at);
    }
    if let Some(repair) = &integrity.last_repair {
        let help = "Unix time of the last repair, with the damaged part and the source of its replacement.";
        let mut family = page.family("vaultdb_integrity_last_repair_timestamp_seconds", "gauge", help);
        let labels = [("part", repair.part.name()), ("source", &repair.source)];
        family.value(&labels, Seconds(repair.at_ms.saturating_mul(1_000)));
    }
}

fn write_components(page: &mut Page, components: &[ComponentHealth]) {
    let mut family = page.family("vaultdb_component_restarts_total", "counter", "Restarts of a component.");
    for component in components {
        family.value(&[("component", &component.name)], component.restarts);
    }
    let mut family = page.family("vaultdb_component_healthy", "gauge", "Whether a component is healthy.");
    for component in components {
        let is_healthy = component.state == Health::Healthy;
        family.value(&[("component", &component.name)], u8::from(is_healthy));
    }
    let help = "Time that the last health probe waited in an actor's mailbox.";
    let mut family = page.family("vaultdb_component_mailbox_delay_seconds", "gauge", help);
    for (name, delay) in components.iter().filter_map(|c| Some((&c.name, c.mailbox_delay?))) {
        family.value(&[("component", name)], Seconds(delay.as_micros() as u64));
    }
}

fn write_events(page: &mut Page, counts: &[EventCount]) {
    let mut family = page.family("vaultdb_events_total", "counter", "Events of this node.");
    for EventCount { component, what, count } in counts {
        family.value(&[("component", component), ("what", what)], count);
    }
}

fn write_process(page: &mut Page, budget: MemoryBudget) {
    let help = "Memory that the node may use.";
    let mut family = page.family("vaultdb_process_memory_budget_bytes", "gauge", help);
    family.value(&[("source", budget.source.as_str())], budget.bytes);
    if let Ok(process) = LinuxStats.process() {
        let help = "Memory of the process in RAM.";
        page.gauge("vaultdb_process_resident_memory_bytes", help, process.resident_bytes);
        page.gauge(
            "vaultdb_process_open_files",
            "Open files and sockets of the process.",
            process.open_files,
        );
    }
}

fn write_ports(page: &mut Page, node: &WorkerHandle) {
    let ports = connection_usage(node);
    let mut family = page.family("vaultdb_connections_open", "gauge", "Open connections of clients.");
    for usage in &ports {
        family.value(&[("port", usage.port)], usage.open);
    }
    let mut family = page.family("vaultdb_connections_max", "gauge", "Limit of open connections.");
    for usage in &ports {
        family.value(&[("port", usage.port)], usage.max);
    }
    let help = "Connections above the limit of the port or of their address.";
    let mut family = page.family("vaultdb_connections_over_limit_total", "counter", help);
    for usage in &ports {
        family.value(&[("port", usage.port)], usage.over_port_limit + usage.over_address_limit);
    }
    if let Some(standing) = standing(node) {
        let help = "Whether this node has bootstrapped a cluster while another one calls it as its member.";
        page.gauge("vaultdb_server_is_second_cluster", help, u8::from(standing.is_second()));
    }
    if let Some(expiry) = certificate_expiry(node) {
        let help = "Unix time at which the operator's certificate, or one of its issuers, expires.";
        page.gauge("vaultdb_certificate_expiry_timestamp_seconds", help, expiry.at.as_secs());
        let is_due = u128::from(unix_ms()) >= expiry.warn_from.as_millis();
        page.gauge("vaultdb_certificate_expiring", "Whether that is soon, or past.", u8::from(is_due));
    }
}

fn write_http(page: &mut Page, shared: &Shared) {
    let admission = &shared.edge.admission;
    let counters = &shared.counters;
    page.gauge("vaultdb_events_streams", "Open event streams.", admission.event_streams());
    let help = "Requests that were admitted and have no response yet.";
    page.gauge("vaultdb_http_requests_in_flight", help, admission.requests_in_flight());
    let help = "Bytes of large responses that clients have not read.";
    page.gauge("vaultdb_http_unsent_bytes", help, shared.unsent_answers.bytes());
    let help = "Admitted requests that wait for a slow client or for a revision.";
    page.gauge("vaultdb_http_requests_waiting", help, admission.waiting_requests());
    let help = "Connections that were refused because their address had too many.";
    let refused = shared.connection_limit.usage().over_address_limit;
    page.counter("vaultdb_http_connections_refused_total", help, refused);
    let help = "Audit log lines that could not be written.";
    page.counter("vaultdb_audit_lost_lines_total", help, shared.edge.audit_log.lost());
    let mut family = page.family("vaultdb_http_requests_total", "counter", "Completed requests.");
    for series in counters.requests() {
        let route = series.route.pattern();
        let method = series.verb.as_str();
        let status = series.status.to_string();
        family.value(&[("route", route), ("method", method), ("status", &status)], series.count);
    }
    let help = "Time from the request headers to the response.";
    let mut family = page.family("vaultdb_http_request_duration_seconds", "histogram", help);
    for (route, latency) in counters.latencies() {
        family.histogram(&[("route", route.pattern())], &latency);
    }
}

fn write_etcd(page: &mut Page, shared: &Shared) {
    let methods = shared.counters.etcd.methods();
    let mut family =
        page.family("vaultdb_etcd_requests_total", "counter", "Completed requests on the etcd port.");
    for method in &methods {
        for (code, count) in method.requests() {
            family.value(&[("method", method.name), ("code", &code.to_string())], count);
        }
    }
    let help = "Time from the request headers to the response on the etcd port.";
    let mut family = page.family("vaultdb_etcd_request_duration_seconds", "histogram", help);
    for method in &methods {
        family.histogram(&[("method", method.name)], &method.latency());
    }
}
