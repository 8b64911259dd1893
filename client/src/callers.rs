//! Who keeps a cluster busy, and which requests are slow.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use vaultdb_kv::{SlowRequest, StageTime};

/// The rates are those of the last five seconds that were counted.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct CallerLoad {
    /// A user, a token or a certificate, or else an IP address.
    pub name: String,
    pub connections: usize,
    pub requests_per_s: f64,
    /// The bytes that were moved, and 256 for each key that was touched.
    pub cost_per_s: f64,
    pub delayed_per_s: f64,
    pub refused_per_s: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BusiestCallers {
    /// The sums of all nodes. The highest cost comes first.
    pub callers: Vec<CallerLoad>,
    /// The nodes that did not answer, or run a release without this report.
    pub missing_nodes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlowRequests {
    /// The latest ones of each node. The oldest comes first.
    pub requests: Vec<SlowRequest>,
    /// The nodes that did not answer, or run a release without this report.
    pub missing_nodes: Vec<String>,
}

/// The part of `/v1/cluster` that has the callers and their slow requests.
#[derive(Deserialize)]
pub(crate) struct Reports {
    nodes: Vec<Report>,
}

#[derive(Deserialize)]
struct Report {
    name: String,
    resources: Option<Resources>,
}

#[derive(Deserialize)]
struct Resources {
    callers: Option<Vec<CallerLoad>>,
    slow_requests: Option<Vec<SlowRequest>>,
}

impl Reports {
    pub(crate) fn slow_requests(self) -> SlowRequests {
        let mut all = SlowRequests::default();
        for Report { name, resources } in self.nodes {
            match resources.and_then(|resources| resources.slow_requests) {
                Some(requests) => all.requests.extend(requests),
                None => all.missing_nodes.push(name),
            }
        }
        all.requests.sort_by_key(|request| request.time_ms);
        all
    }

    pub(crate) fn add_up(self) -> BusiestCallers {
        let (mut sums, mut missing_nodes) = (BTreeMap::<String, CallerLoad>::new(), Vec::new());
        for Report { name, resources } in self.nodes {
            let callers = resources.and_then(|resources| resources.callers);
            missing_nodes.extend(callers.is_none().then_some(name));
            for load in callers.into_iter().flatten() {
                let sum = sums.entry(load.name).or_default();
                sum.connections += load.connections;
                sum.requests_per_s += load.requests_per_s;
                sum.cost_per_s += load.cost_per_s;
                sum.delayed_per_s += load.delayed_per_s;
                sum.refused_per_s += load.refused_per_s;
            }
        }
        let mut callers = Vec::from_iter(sums.into_iter().map(|(name, sum)| CallerLoad { name, ..sum }));
        callers.sort_by(|a, b| b.cost_per_s.total_cmp(&a.cost_per_s));
        BusiestCallers { callers, missing_nodes }
    }
}
