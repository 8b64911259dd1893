//! `GET /metrics`: the metrics that etcd's alerts and dashboards use, under etcd's names.
//!
//! Each value is chosen so that the alert which uses it keeps its meaning (ADR 32).

use std::sync::atomic::Ordering::Relaxed;

use tonic::Code;
use vaultdb_actors::process_stats::{LinuxStats, SystemStats};
use vaultdb_actors::{
    watch_stats, ClusterStatus, NodeStatus, RaftState, Stage, TransferDirection, WriteTimes,
};
use vaultdb_edge::exposition::{write_backup, Page};

use crate::method::{Method, METHODS};
use crate::services::maintenance::{quota_bytes, CLUSTER_VERSION, SERVER_VERSION};
use crate::worker::{Shared, Worker};

const UNARY: &str = "unary";

pub(super) async fn page(worker: &Worker) -> String {
    let status = worker.node.status().await;
    let mut page = Page::default();
    write_server(&mut page, &status);
    if let Some(cluster) = &status.cluster {
        write_raft(&mut page, cluster);
        write_peers(&mut page, cluster);
        write_store(&mut page, &status);
    }
    if let Some(backup) = status.backup.as_ref().filter(|_| worker.node.mode().is_etcd()) {
        write_backup(&mut page, backup);
    }
    if let Some(times) = &status.write_times {
        write_disk_times(&mut page, times);
    }
    let watchers = watch_stats(&worker.node).watchers;
    page.gauge("etcd_debugging_mvcc_watcher_total", "Open watches of this node, on both ports.", watchers);
    let help = "Events in messages that watching clients have not read yet.";
    page.gauge(
        "etcd_debugging_mvcc_pending_events_total",
        help,
        worker.shared.traffic.unsent_events.load(Relaxed),
    );
    write_calls(&mut page, &worker.shared);
    write_process(&mut page);
    page.text
}

fn write_process(page: &mut Page) {
    if let Ok(process) = LinuxStats.process() {
        page.gauge("process_resident_memory_bytes", "Memory of the process in RAM.", process.resident_bytes);
        page.gauge("process_open_fds", "Open files and sockets of the process.", process.open_files);
        page.gauge("process_max_fds", "Limit of open files.", process.open_files_max.unwrap_or(u64::MAX));
    }
    if let Ok(bytes) = LinuxStats::virtual_bytes() {
        page.gauge("process_virtual_memory_bytes", "Address space of the process.", bytes);
    }
    if let Some(times) = LinuxStats::times() {
        page.counter("process_cpu_seconds_total", "Processor time of the process.", times.used.as_secs_f64());
        page.gauge("process_start_time_seconds", "Unix time of the start.", times.started.as_secs_f64());
    }
}

fn write_server(page: &mut Page, status: &NodeStatus) {
    let mut family = page.family("etcd_server_version", "gauge", "Always 1. The label has the version.");
    family.value(&[("server_version", SERVER_VERSION)], 1);
    let mut family = page.family("etcd_cluster_version", "gauge", "Always 1. The label has the version.");
    family.value(&[("cluster_version", CLUSTER_VERSION.trim_end_matches(".0"))], 1);
    let has_leader = status.cluster.as_ref().is_some_and(ClusterStatus::has_leader);
    page.gauge("etcd_server_has_leader", "Whether this node knows a leader.", u8::from(has_leader));
    let totals = &status.replication_totals;
    let help = "Leader changes that this node saw.";
    page.counter("etcd_server_leader_changes_seen_total", help, totals.leader_changes);
    let help = "Writes through this node, not acknowledged.";
    page.counter("etcd_server_proposals_failed_total", help, totals.failed);
    if let Some(replication) = &status.replication {
        let help = "Writes through this node without an outcome yet.";
        page.gauge("etcd_server_proposals_pending", help, replication.pending);
    }
}

fn write_raft(page: &mut Page, cluster: &ClusterStatus) {
    let mut family = page.family("etcd_server_id", "gauge", "Always 1. The label has the member's ID.");
    family.value(&[("server_id", &format!("{:x}", cluster.node.id))], 1);
    let is_leader = cluster.has_leader() && cluster.leadership.is_local;
    page.gauge("etcd_server_is_leader", "Whether this node leads with a quorum.", u8::from(is_leader));
    let is_learner = cluster.state == RaftState::Learner;
    page.gauge("etcd_server_is_learner", "Whether this node is a learner.", u8::from(is_learner));
    // Gauges despite their names, as in etcd.
    page.gauge("etcd_server_proposals_committed_total", "Last committed log entry.", cluster.committed);
    page.gauge("etcd_server_proposals_applied_total", "Last applied log entry.", cluster.applied);
}

fn write_peers(page: &mut Page, cluster: &ClusterStatus) {
    let others = cluster.members.iter().filter(|other| other.member.id != cluster.node.id);
    // In hexadecimal, as etcdctl shows ids.
    let peers: Vec<_> = others
        .clone()
        .filter_map(|peer| Some((format!("{:x}", peer.member.id), peer.traffic.as_ref()?)))
        .collect();
    let local = format!("{:x}", cluster.node.id);
    let mut family = page.family("etcd_network_active_peers", "gauge", "Whether a peer is reachable.");
    for peer in others.clone() {
        let remote = format!("{:x}", peer.member.id);
        family.value(&[("Local", &local), ("Remote", &remote)], u8::from(peer.reachable));
    }
    let mut family = page.family("etcd_network_peer_sent_bytes_total", "counter", "Bytes sent to a peer.");
    peers.iter().for_each(|(id, traffic)| family.value(&[("To", id)], traffic.sent_bytes));
    let help = "Bytes received from a peer.";
    let mut family = page.family("etcd_network_peer_received_bytes_total", "counter", help);
    peers.iter().for_each(|(id, traffic)| family.value(&[("From", id)], traffic.received_bytes));
    let help = "Requests to a peer that could not be sent, or got no response.";
    let mut family = page.family("etcd_network_peer_sent_failures_total", "counter", help);
    peers.iter().for_each(|(id, traffic)| family.value(&[("To", id)], traffic.failures));
    let help = "Round-trip time of the leader's heartbeats.";
    let mut family = page.family("etcd_network_peer_round_trip_time_seconds", "histogram", help);
    peers.iter().for_each(|(id, traffic)| family.histogram(&[("To", id)], &traffic.round_trips));
    for (name, label, direction) in [
        ("etcd_network_snapshot_send_inflights_total", "To", TransferDirection::Send),
        ("etcd_network_snapshot_receive_inflights_total", "From", TransferDirection::Receive),
    ] {
        let mut family = page.family(name, "gauge", "Snapshots that are being transferred.");
        for peer in others.clone().map(|other| &other.member) {
            let transfers = cluster.transfers.iter();
            let count =
                transfers.filter(|each| each.direction == direction && each.peer == peer.name).count();
            family.value(&[(label, &format!("{:x}", peer.id))], count);
        }
    }
}

fn write_store(page: &mut Page, status: &NodeStatus) {
    let store = &status.store;
    // Alerts divide by it, and a new store may have no file yet.
    let size = store.disk_bytes.max(1);
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes of the local store on disk.", size);
    let help = "The same, because there is nothing to defragment.";
    page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, size);
    if let Some(limit) = quota_bytes(status) {
        let help = "Size of the store at which writes are refused.";
        page.gauge("etcd_server_quota_backend_bytes", help, limit);
    }
    page.counter("etcd_mvcc_put_total", "Keys that the local store has set.", store.sets);
    page.counter("etcd_mvcc_delete_total", "Keys that the local store has deleted.", store.deletes);
    page.gauge("etcd_debugging_mvcc_keys_total", "Estimated keys in the local store.", store.keys_estimate);
    page.gauge("etcd_debugging_mvcc_current_revision", "Revision of the local store.", store.revision);
    let help = "Oldest revision in the history.";
    page.gauge("etcd_debugging_mvcc_compact_revision", help, store.oldest_revision);
}

fn write_disk_times(page: &mut Page, times: &WriteTimes) {
    if let Some(fsync) = &times.wal_fsync {
        let help = "Syncs of the Raft log.";
        page.family("etcd_disk_wal_fsync_duration_seconds", "histogram", help).histogram(&[], fsync);
    }
    if let Some((_, apply)) = times.stages.iter().find(|(stage, _)| *stage == Stage::Apply) {
        let help = "Time in which the store applies committed entries, including waits for its disk.";
        page.family("etcd_disk_backend_commit_duration_seconds", "histogram", help).histogram(&[], apply);
    }
}

fn write_calls(page: &mut Page, shared: &Shared) {
    let traffic = &shared.traffic;
    let help = "Bytes of gRPC messages sent to clients.";
    page.counter("etcd_network_client_grpc_sent_bytes_total", help, traffic.grpc_sent_bytes.load(Relaxed));
    let received = traffic.grpc_received_bytes.load(Relaxed);
    let help = "Bytes of gRPC messages from clients.";
    page.counter("etcd_network_client_grpc_received_bytes_total", help, received);
    let calls = Vec::from_iter(
        METHODS.iter().map(|&(method, ..)| (method, shared.counters[method as usize].calls())),
    );
    let mut family = page.family("etcd_server_client_requests_total", "counter", "Calls that have started.");
    for (kind, is_unary) in [(UNARY, true), ("stream", false)] {
        let of_kind = calls.iter().filter(|(method, _)| (grpc_type(*method) == UNARY) == is_unary);
        let started: u64 = of_kind.map(|(_, totals)| totals.started).sum();
        family.value(&[("client_api_version", "unknown"), ("type", kind)], started);
    }
    let mut family = page.family("grpc_server_started_total", "counter", "Calls that have started.");
    calls.iter().for_each(|(method, totals)| family.value(&labels(*method), totals.started));
    let mut family = page.family("grpc_server_handled_total", "counter", "Calls that have ended.");
    for (method, totals) in &calls {
        // A rate needs the zero before the first error. A method that was never called has only `OK`.
        let codes = if totals.started == 0 { 1 } else { totals.ended.len() };
        for (code, count) in (0..).map(code_name).zip(totals.ended).take(codes) {
            family.value(&[&[("grpc_code", code.as_str())], &labels(*method)[..]].concat(), count);
        }
    }
    let succeeded = |method: Method| shared.counters[method as usize].calls().ended[Code::Ok as usize];
    page.counter(
        "etcd_mvcc_range_total",
        "Calls that have read keys.",
        succeeded(Method::Range) + succeeded(Method::RangeStream),
    );
    page.counter("etcd_mvcc_txn_total", "Transactions through this node.", succeeded(Method::Txn));
    let mut family = page.family("grpc_server_msg_received_total", "counter", "Messages from clients.");
    calls.iter().for_each(|(method, _)| family.value(&labels(*method), messages(shared, *method).0));
    let mut family = page.family("grpc_server_msg_sent_total", "counter", "Messages to clients.");
    calls.iter().for_each(|(method, _)| family.value(&labels(*method), messages(shared, *method).1));
    let help = "Time from the request headers to the response, of unary calls.";
    let mut family = page.family("grpc_server_handling_seconds", "histogram", help);
    for (method, totals) in calls {
        // These always wait on purpose, so their histograms are empty.
        let waits = matches!(method, Method::Lock | Method::Campaign);
        if totals.started > 0 && grpc_type(method) == UNARY && !waits {
            family.histogram(&labels(method), &shared.counters[method as usize].latency());
        }
    }
}

/// Returns the numbers of received and of sent messages.
fn messages(shared: &Shared, method: Method) -> (u64, u64) {
    let counters = &shared.counters[method as usize];
    let (received, sent) = (counters.streamed_in.load(Relaxed), counters.streamed_out.load(Relaxed));
    match method {
        // Responses to keepalives are sent together, one for each request.
        Method::LeaseKeepAlive => (received, received),
        Method::Watch => (received, sent),
        _ if grpc_type(method) == UNARY => {
            (counters.calls().started, counters.calls().ended[Code::Ok as usize])
        }
        _ => (counters.calls().started, sent),
    }
}

/// The name of a status code as Go writes it.
fn code_name(code: i32) -> String {
    match Code::from_i32(code) {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

fn labels(method: Method) -> [(&'static str, &'static str); 3] {
    let service = method.path().split('/').nth(1).unwrap_or_default();
    [("grpc_method", method.name()), ("grpc_service", service), ("grpc_type", grpc_type(method))]
}

fn grpc_type(method: Method) -> &'static str {
    match method {
        Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
        Method::RangeStream | Method::Observe | Method::Snapshot => "server_stream",
        _ => UNARY,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn codes_have_the_names_that_etcd_reports() {
        let names = "OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists PermissionDenied \
                     ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented Internal Unavailable \
                     DataLoss Unauthenticated";
        assert_eq!(Vec::from_iter((0..17).map(super::code_name)).join(" "), names);
    }
}
