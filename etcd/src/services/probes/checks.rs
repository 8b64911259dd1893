//! `GET /livez` and `GET /readyz`, with etcd's names of the checks, its parameters and its answers.

use std::time::{Duration, Instant};

use hyper::StatusCode;
use vaultdb_actors::{liveness, readiness, CheckResult, WorkerHandle, LINEARIZABLE_READ};

use super::query::values;
use crate::services::maintenance::is_corrupt;

/// Of all checks together, as on the HTTP port.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const DATA_CORRUPTION: &str = "data_corruption";
/// The only check that a node reports while it has not started.
const STARTING: &str = "consensus";

/// Its name here, and on the HTTP port.
type Check = (&'static str, &'static str);

const SERIALIZABLE_READ: Check = ("serializable_read", "store");
const LIVE: &[Check] = &[SERIALIZABLE_READ];
/// etcd has the first four.
const READY: &[Check] = &[
    (DATA_CORRUPTION, DATA_CORRUPTION),
    SERIALIZABLE_READ,
    (LINEARIZABLE_READ, LINEARIZABLE_READ),
    ("non_learner", "voter"),
    ("components", "components"),
    ("identity", "identity"),
    ("reachable", "reachable"),
];

pub(super) struct Probe {
    is_readiness: bool,
    checks: Vec<Check>,
    is_verbose: bool,
}

impl Probe {
    /// `None` if the path names neither a probe nor one of its checks.
    pub(super) fn find(path: &str, query: &str) -> Option<Self> {
        let (is_readiness, all, rest) = match path.strip_prefix("/readyz") {
            Some(rest) => (true, READY, rest),
            None => (false, LIVE, path.strip_prefix("/livez")?),
        };
        let checks = if rest.is_empty() {
            let is_wanted = |(name, _): &Check| values(query, "exclude").all(|excluded| excluded != *name);
            all.iter().copied().filter(is_wanted).collect()
        } else {
            vec![*all.iter().find(|(name, _)| rest.strip_prefix('/') == Some(name))?]
        };
        Some(Self { is_readiness, checks, is_verbose: values(query, "verbose").next().is_some() })
    }

    pub(super) async fn run(&self, node: &WorkerHandle) -> (StatusCode, String) {
        let results = self.results(node).await;
        let failure = |own: &str| {
            let result = results.iter().find(|result| result.name == own || result.name == STARTING)?;
            (!result.ok).then(|| result.reason.as_deref().unwrap_or_default().replace(['\r', '\n'], " "))
        };
        let line = |(name, own): &Check| match failure(own) {
            None => format!("[+]{name} ok\n"),
            Some(reason) => format!("[-]{name} failed: {reason}\n"),
        };
        let lines: String = self.checks.iter().map(line).collect();
        if self.checks.iter().any(|(_, own)| failure(own).is_some()) {
            (StatusCode::SERVICE_UNAVAILABLE, lines + "\n")
        } else if self.is_verbose {
            (StatusCode::OK, lines + "ok\n")
        } else {
            (StatusCode::OK, "ok\n".into())
        }
    }

    /// Of two results with one name, the first one counts.
    async fn results(&self, node: &WorkerHandle) -> Vec<CheckResult> {
        let now = Instant::now();
        let wants = |wanted| self.checks.iter().any(|(name, _)| *name == wanted);
        if !self.is_readiness {
            return liveness(node, now + CHECK_TIMEOUT).await;
        }
        let mut results = if wants(LINEARIZABLE_READ) {
            readiness(node, now + CHECK_TIMEOUT).await
        } else {
            // Such a probe must not wait for a leader. Only the two reads and `reachable` use the deadline.
            [liveness(node, now + CHECK_TIMEOUT).await, readiness(node, now).await].concat()
        };
        if wants(DATA_CORRUPTION) && is_corrupt(&node.status().await) {
            let reason = Some("alarm activated: CORRUPT".into());
            results.push(CheckResult { name: DATA_CORRUPTION, ok: false, reason });
        }
        results
    }
}
