//! The metrics are well-formed and complete, and every metric named in the alerts, the Grafana dashboard and the
//! documentation exists.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::support::exposition::{parse, Family};
use crate::support::{eventually, skip, Cluster, Request};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(20);

/// Metrics that were published in 0.2.0, and their labels.
const PUBLISHED: [(&str, &[&str]); 19] = [
    ("vaultdb_server_has_leader", &[]),
    ("vaultdb_server_is_leader", &[]),
    ("vaultdb_server_leader_changes_total", &[]),
    ("vaultdb_raft_term", &[]),
    ("vaultdb_raft_committed_index", &[]),
    ("vaultdb_raft_applied_index", &[]),
    ("vaultdb_raft_proposals_committed", &[]),
    ("vaultdb_raft_proposals_failed", &[]),
    ("vaultdb_raft_proposals_pending", &[]),
    ("vaultdb_wal_fsync_duration_seconds", &[]),
    ("vaultdb_replication_lag_entries", &["peer"]),
    ("vaultdb_store_revision", &[]),
    ("vaultdb_store_disk_bytes", &[]),
    ("vaultdb_cache_hits_total", &[]),
    ("vaultdb_cache_misses_total", &[]),
    ("vaultdb_http_requests_total", &["route", "method", "status"]),
    ("vaultdb_http_request_duration_seconds", &["route"]),
    ("vaultdb_component_restarts_total", &["component"]),
    ("vaultdb_component_healthy", &["component"]),
];
/// Counters whose documented names do not end in `_total`.
const COUNTERS_WITHOUT_TOTAL: [&str; 2] =
    ["vaultdb_raft_proposals_committed", "vaultdb_raft_proposals_failed"];

fn file(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Names of all VaultDB metrics in a text, without the suffixes of histogram series.
fn named(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let names = words.filter(|word| word.starts_with("vaultdb_"));
    let base = |name: &str| {
        let cut = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        cut.unwrap_or(name).to_owned()
    };
    names.map(base).collect()
}

/// Names and types from the table in docs/reference/metrics.md.
fn documented() -> BTreeMap<String, String> {
    let page = file("docs/reference/metrics.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `vaultdb_"));
    rows.map(|row| {
        let (name, rest) = row.split_once('`').unwrap();
        let name = name.split('{').next().unwrap();
        let kind = rest.split('|').nth(1).unwrap().trim();
        (format!("vaultdb_{name}"), kind.to_owned())
    })
    .collect()
}

fn live(cluster: &Cluster, node: usize) -> BTreeMap<String, Family> {
    parse(&cluster.ask(node, &Request::get("/metrics")).text())
}

#[test]
fn a_live_node_tells_all_that_it_promises() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    cluster.must_put(leader, "a", "1");
    let quota = Request::put("/v1/quotas?prefix=a", br#"{"bytes_max":9,"keys_max":9}"#);
    assert_eq!(cluster.ask(leader, &quota).status, 200);
    cluster.must_get(leader, "a");
    let families = eventually("the leader tells its peers' lag", LIMIT, || {
        let families = live(&cluster, leader);
        match families["vaultdb_replication_lag_entries"].samples.len() {
            2 => Ok(families),
            count => Err(format!("of {count} peers")),
        }
    });
    for (name, labels) in PUBLISHED {
        let family = families.get(name).unwrap_or_else(|| panic!("no {name}"));
        let sample = family.samples.first().unwrap_or_else(|| panic!("{name} has no series"));
        let has: Vec<&str> =
            sample.labels.iter().map(|(label, _)| label.as_str()).filter(|l| *l != "le").collect();
        assert_eq!(has, labels, "{name}");
    }
    let documented = documented();
    for (name, family) in &families {
        assert!(name.starts_with("vaultdb_"), "{name}");
        let is_counter = name.ends_with("_total") || COUNTERS_WITHOUT_TOTAL.contains(&name.as_str());
        assert_eq!(family.kind == "counter", is_counter, "{name} is a {}", family.kind);
        assert_eq!(
            documented.get(name),
            Some(&family.kind),
            "docs/reference/metrics.md has another {name}, or none"
        );
    }
    // The first scrub begins a minute after the start, and this node has no repair, certificate, token, source or archive.
    let is_absent = |name: &str| {
        [
            "_integrity_last_",
            "_certificate_",
            "_token_",
            "_follow_lag_",
            "_copied_keys",
            "_source_keys",
            "_backup_",
        ]
        .iter()
        .any(|part| name.contains(part))
    };
    for name in documented.keys().filter(|name| !is_absent(name)) {
        assert!(families.contains_key(name), "{name} is documented, but the leader does not report it");
    }
    for what in ["started", "leader_changed"] {
        let label = ("what".to_owned(), what.to_owned());
        let samples = &families["vaultdb_events_total"].samples;
        assert!(samples.iter().any(|sample| sample.labels.contains(&label)), "{what}: {samples:?}");
    }
    let value = |name: &str| families[name].samples[0].value;
    assert_eq!((value("vaultdb_raft_voters"), value("vaultdb_server_build_info")), (3.0, 1.0));
    assert!(
        value("vaultdb_process_resident_memory_bytes") > 1e6 && value("vaultdb_process_open_files") > 3.0
    );
    let fsyncs =
        families["vaultdb_wal_fsync_duration_seconds"].samples.iter().find(|s| s.name.ends_with("_count"));
    assert!(fsyncs.unwrap().value > 0.0, "a write was acknowledged");
}

/// The loss of a leader appears in the events, both as JSON and as a live stream.
#[test]
fn the_death_of_a_leader_is_told() {
    let mut cluster = Cluster::start(3);
    let old = cluster.leader();
    let left = (old + 1) % 3;
    let since = cluster.ask(left, &Request::get("/v1/events")).json()["last_seq"].as_u64().unwrap();
    cluster.kill9(old);
    let told = |what: &str, begins: &str, names: &str| {
        eventually(&format!("{what} is told"), LIMIT, || {
            let list = cluster.ask(left, &Request::get(format!("/v1/events?since={since}"))).json();
            let events = list["events"].as_array().unwrap();
            let found = events.iter().find(|event| {
                let detail = event["detail"].as_str().unwrap();
                event["what"] == what && detail.starts_with(begins) && detail.contains(names)
            });
            found.map(|event| assert_eq!(event["component"], "cluster")).ok_or_else(|| list.to_string())
        });
    };
    told("leader_changed", &format!("leadership moved from node{old} to node"), " in term ");
    told("peer_unreachable", &format!("node{old} "), "unreachable");
}

#[test]
fn rules_and_board_name_what_there_is() {
    let documented = documented();
    assert!(documented.len() >= PUBLISHED.len(), "the table was found");
    let board: Value = serde_json::from_str(&file("deploy/monitoring/grafana.json")).unwrap();
    let exprs: Vec<String> = board["panels"].as_array().unwrap().iter().flat_map(targets).collect();
    assert!(exprs.len() > 20);
    for (what, text) in [
        ("alerts.yml", file("deploy/monitoring/alerts.yml")),
        ("alerts_test.yml", file("deploy/monitoring/alerts_test.yml")),
        ("grafana.json", exprs.join("\n")),
    ] {
        let names = named(&text);
        assert!(names.len() > 5, "{what} names some");
        for name in names {
            assert!(
                documented.contains_key(&name),
                "{what} names {name}, which docs/reference/metrics.md does not"
            );
        }
    }
}

fn targets(panel: &Value) -> Vec<String> {
    let targets = panel["targets"].as_array().cloned().unwrap_or_default();
    targets.iter().map(|target| target["expr"].as_str().unwrap().to_owned()).collect()
}

/// Each alert has a summary, a description, and a link to its runbook. `tests/architecture` follows the links.
#[test]
fn alerts_lead_to_their_runbook() {
    let rules = file("deploy/monitoring/alerts.yml");
    let tests = file("deploy/monitoring/alerts_test.yml");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() >= 12);
    for alert in alerts {
        let name = alert.lines().next().unwrap();
        for part in
            ["severity: ", "summary: \"", "description: \"", "runbook: docs/operate/troubleshooting.md#"]
        {
            assert!(alert.contains(part), "{name} has no {part}");
        }
        assert!(tests.contains(&format!("alertname=\"{name}\"")), "{name} is not tested");
    }
}

#[test]
fn promtool_accepts_the_rules() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("deploy/monitoring");
    for arguments in [
        ["check", "rules", "alerts.yml"],
        ["check", "config", "prometheus.yml"],
        ["test", "rules", "alerts_test.yml"],
    ] {
        let run = Command::new("promtool").args(arguments).current_dir(&folder).output();
        let Ok(output) = run else {
            skip("promtool's checks of the rules", "promtool is not installed (Debian's package prometheus)");
            return;
        };
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&said));
    }
}
