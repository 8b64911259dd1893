//! The conditions of etcd's alerts, evaluated on the metrics of the etcd port: each holds for its own trouble, and only then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::{json, Value};

use crate::support::exposition::{parse, Family, Labels, Sample};
use crate::support::{eventually, http, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(60);
/// Between two scrapes.
const WRITES: usize = 3;
const FAILURE_CODES: [&str; 7] = [
    "Unknown",
    "FailedPrecondition",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];

type Scrape = BTreeMap<String, Family>;

/// Two scrapes of one node. A metric that is missing is a panic.
struct Window {
    before: Scrape,
    after: Scrape,
    seconds: f64,
}

fn label<'s>(labels: &'s Labels, name: &str) -> &'s str {
    labels.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value)
}

impl Window {
    fn of_writes(cluster: &Cluster, node: usize) -> Self {
        let ask = |request: Request| http::send(cluster.etcd_port(node), &request).unwrap();
        let (before, started) = (parse(&ask(Request::get("/metrics")).text()), Instant::now());
        for _ in 0..WRITES {
            ask(Request::post("/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#).header("grpc-timeout", "2S"));
        }
        Self {
            before,
            after: parse(&ask(Request::get("/metrics")).text()),
            seconds: started.elapsed().as_secs_f64(),
        }
    }

    fn value(&self, name: &str) -> f64 {
        self.after[name].samples[0].value
    }

    /// Of each series that both scrapes have.
    fn increases(&self, name: &str) -> impl Iterator<Item = (&Labels, f64)> {
        let before = &self.before[name].samples;
        self.after[name].samples.iter().filter_map(move |Sample { name, labels, value }| {
            let old = before.iter().find(|old| (&old.name, &old.labels) == (name, labels))?;
            Some((labels, value - old.value))
        })
    }

    fn increase(&self, name: &str) -> f64 {
        self.increases(name).map(|(_, increase)| increase).sum()
    }

    /// Whether the 99th percentile is in a bucket that lies wholly above `seconds`.
    fn is_slow(&self, name: &str, seconds: f64) -> bool {
        let mut buckets = BTreeMap::<_, f64>::new();
        for (labels, increase) in self.increases(name) {
            if let Ok(bound) = label(labels, "le").parse::<f64>() {
                *buckets.entry((bound * 1e6) as u64).or_default() += increase;
            }
        }
        let within = buckets.range((seconds * 1e6) as u64..).next();
        within.is_some_and(|(_, count)| *count < 0.99 * buckets[&u64::MAX])
    }

    fn alerts(&self) -> BTreeSet<&'static str> {
        let handled = "grpc_server_handled_total";
        let failed =
            self.increases(handled).filter(|(labels, _)| FAILURE_CODES.contains(&label(labels, "grpc_code")));
        let failed: f64 = failed.map(|(_, increase)| increase).sum();
        let rate = |name| self.increase(name) / self.seconds;
        let size = self.value("etcd_mvcc_db_total_size_in_bytes");
        let conditions = [
            ("MembersDown", rate("etcd_network_peer_sent_failures_total") > 0.01),
            ("NoLeader", self.value("etcd_server_has_leader") == 0.0),
            ("LeaderChanges", self.increase("etcd_server_leader_changes_seen_total") >= 4.0),
            ("FailedRequests", failed / self.increase(handled) > 0.01),
            ("RequestsSlow", self.is_slow("grpc_server_handling_seconds", 0.15)),
            ("CommunicationSlow", self.is_slow("etcd_network_peer_round_trip_time_seconds", 0.1)),
            ("FailedProposals", rate("etcd_server_proposals_failed_total") > 5.0),
            ("FsyncSlow", self.is_slow("etcd_disk_wal_fsync_duration_seconds", 0.5)),
            ("CommitSlow", self.is_slow("etcd_disk_backend_commit_duration_seconds", 0.25)),
            ("LowSpace", size / self.value("etcd_server_quota_backend_bytes") > 0.95),
            ("Fragmentation", self.value("etcd_mvcc_db_total_size_in_use_in_bytes") / size < 0.5),
        ];
        conditions.into_iter().filter(|(_, holds)| *holds).map(|(name, _)| name).collect()
    }
}

/// Waits for a window with exactly these alerts. A busy machine can cause others for a moment.
fn expect(cluster: &Cluster, node: impl Fn() -> usize, alerts: &[&'static str]) -> Window {
    eventually(&format!("the alerts are {alerts:?}"), LIMIT, || {
        let window = Window::of_writes(cluster, node());
        let found = window.alerts();
        (found == alerts.iter().copied().collect()).then_some(window).ok_or_else(|| format!("{found:?}"))
    })
}

/// Injects the fault into these nodes, and expects the alerts on the leader.
fn expect_during(cluster: &Cluster, nodes: &[usize], mut fault: Value, alerts: &[&'static str]) {
    fault["duration"] = "10m".into();
    for node in nodes {
        cluster.inject(*node, &fault);
    }
    expect(cluster, || cluster.leader(), alerts);
    for node in nodes {
        assert_eq!(cluster.ask(*node, &Request::delete("/v1/faults")).status, 200);
    }
}

#[test]
fn each_alert_of_etcd_holds_for_its_own_trouble() {
    let flags = vec!["--enable-fault-injection".to_owned()];
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, flags, ..Plan::nodes(3) });
    for node in [0, 1, 2, cluster.leader()] {
        let healthy = expect(&cluster, || node, &[]);
        for name in ["network_peer_sent_bytes", "network_peer_received_bytes", "server_proposals_applied"] {
            assert!(healthy.increase(&format!("etcd_{name}_total")) > 0.0, "{name} of node {node}");
        }
        let docs = include_str!("../../../docs/reference/metrics.md");
        for (name, family) in &healthy.after {
            let mut rows = docs.lines().filter(|row| row.split(['`', '{']).nth(1) == Some(name));
            assert!(
                rows.any(|row| row.contains(&format!("| {} |", family.kind))),
                "docs/reference/metrics.md lacks {name}"
            );
        }
    }
    // More than a leader waits for the answer to a heartbeat.
    let slow = (cluster.leader() + 1) % 3;
    let slow_link = json!({ "kind": "peer_delay", "peer": format!("node{slow}"), "delay": "180ms" });
    expect_during(&cluster, &[(slow + 1) % 3, (slow + 2) % 3], slow_link, &["CommunicationSlow"]);
    let full_disk = json!({ "kind": "disk_full" });
    expect_during(&cluster, &[0, 1, 2], full_disk, &["LowSpace", "FailedRequests", "FailedProposals"]);
    let slow_disk = json!({ "kind": "fsync_delay", "delay": "550ms" });
    expect_during(&cluster, &[0, 1, 2], slow_disk, &["FsyncSlow", "RequestsSlow"]);
    expect(&cluster, || cluster.leader(), &[]);

    let old = cluster.leader();
    let changes = |cluster: &Cluster, node| {
        Window::of_writes(cluster, node).value("etcd_server_leader_changes_seen_total")
    };
    let changes_before = changes(&cluster, (old + 1) % 3);
    cluster.kill9(old);
    let leader = cluster.wait_for_leader_other_than(old);
    expect(&cluster, || leader, &["MembersDown"]);
    assert!(changes(&cluster, (old + 1) % 3) > changes_before);
    // A follower keeps the name of its last leader.
    let left = 3 - old - leader;
    cluster.kill9(leader);
    expect(&cluster, || left, &["NoLeader", "MembersDown", "FailedRequests", "RequestsSlow"]);
    assert!(cluster.ask(left, &Request::get("/metrics")).text().contains("\nvaultdb_server_has_leader 0\n"));
    for (path, status) in [("/livez", 200), ("/readyz", 503), ("/readyz?exclude=linearizable_read", 200)] {
        let answer = http::send(cluster.etcd_port(left), &Request::get(path)).unwrap();
        assert_eq!(answer.status, status, "{path}: {}", answer.text());
    }
}
