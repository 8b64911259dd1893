//! Polls all members for their reports and merges these into one view of the cluster.
//!
//! Memory is bounded: a limited number of members, and of samples and events per member.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vaultdb_actors::{etcd_members, NodeStatus};
use vaultdb_client::ClientError;
use vaultdb_kv::NodeId;

use crate::dashboard::node_report::{Known, NodeReport, REPORT_EVENTS_MAX};
use crate::dashboard::traffic_history::{append_bounded, Samples, TrafficHistory};
use crate::worker::Worker;

/// Other members that are polled: twice what a cluster should have.
const MEMBERS_MAX: usize = 16;
const MEMBER_TIMEOUT: Duration = Duration::from_millis(800);
/// Consecutive unanswered polls after which a member counts as unreachable. One may be due to a busy machine.
const MISSES_UNREACHABLE: u32 = 2;
/// After this time without an answer, one unanswered poll is enough: background polls are far apart.
const REPORT_AGE_MS_MAX: u64 = 3_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberAddress {
    name: String,
    haddr: String,
}

/// The fields of a [`NodeReport`] that this node uses. Status and events are passed on unread.
#[derive(Debug, Deserialize)]
pub(crate) struct Report {
    started_ms: u64,
    fault_injection: bool,
    status: Value,
    resources: Value,
    #[serde(flatten)]
    traffic: Samples,
    events: Vec<Value>,
    findings: Value,
}

impl Report {
    fn of_cluster(self, own: &str) -> Result<Self, PollError> {
        match self.status["cluster"]["id"].as_str() {
            // Empty until the node has joined.
            Some(id) if !id.is_empty() && id != own => {
                Err(PollError { reason: format!("it belongs to another cluster, {id}"), is_foreign: true })
            }
            _ => Ok(self),
        }
    }
}

pub(crate) struct PollError {
    reason: String,
    is_foreign: bool,
}

impl<T: Into<String>> From<T> for PollError {
    fn from(reason: T) -> Self {
        Self { reason: reason.into(), is_foreign: false }
    }
}

/// One poll of all members.
pub(crate) type Round = Vec<(MemberAddress, Result<Report, PollError>)>;

/// A member, as clients see it.
#[derive(Debug, Clone, Serialize, Default)]
pub(crate) struct MemberView {
    name: String,
    haddr: String,
    reachable: bool,
    /// Unix time; `null` while the member answers.
    unreachable_since_ms: Option<u64>,
    /// No node remembers a contact with it, so it may have been unreachable for longer.
    never_seen: bool,
    /// Why it did not answer.
    reason: Option<String>,
    /// Whether a node with the id or the secret of another cluster is at its address.
    foreign: bool,
    /// The findings of its last report; `null` if there was none.
    findings: Option<Value>,
    started_ms: Option<u64>,
    fault_injection: bool,
    /// The member's `/status`; `null` while it does not answer.
    status: Option<Value>,
    /// Its memory, disk and callers; `null` while it does not answer.
    resources: Option<Value>,
    /// The last `/status` of a member that no longer answers.
    last_status: Option<Value>,
    /// Unix time of its last answer.
    reported_ms: Option<u64>,
    #[serde(flatten)]
    traffic: Samples,
    events: VecDeque<Value>,
    #[serde(skip)]
    known: Known,
    /// Unanswered polls since its last answer.
    #[serde(skip)]
    misses: u32,
    #[serde(skip)]
    first_miss_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct MemberReports {
    members: BTreeMap<String, MemberView>,
}

impl MemberReports {
    pub(crate) fn known(&self, name: &str) -> Known {
        self.members.get(name).map(|member| member.known).unwrap_or_default()
    }

    pub(crate) fn all(&self) -> Vec<MemberView> {
        self.members.values().cloned().collect()
    }

    /// Merges a round and returns what is new. Members that were not polled are forgotten.
    pub(crate) fn merge(&mut self, round: Round, time_ms: u64) -> Vec<MemberView> {
        self.members.retain(|name, _| round.iter().any(|(address, _)| address.name == *name));
        let silences: Vec<_> = round.iter().map(|(address, _)| silence(&round, &address.name)).collect();
        let mut updates = Vec::new();
        for ((MemberAddress { name, haddr }, report), silence) in round.into_iter().zip(silences) {
            let member = self.members.entry(name.clone()).or_default();
            (member.name, member.haddr) = (name, haddr);
            updates.push(match report {
                Ok(report) => member.merge(report, time_ms),
                Err(error) => member.miss(error, silence, time_ms),
            });
        }
        updates
    }
}

impl MemberView {
    /// Returns the member with its new samples and events only.
    fn merge(&mut self, report: Report, time_ms: u64) -> MemberView {
        let Report { started_ms, fault_injection, status, resources, traffic, mut events, findings } = report;
        let is_restarted = self.started_ms.replace(started_ms).is_some_and(|before| before != started_ms);
        if is_restarted && self.known.seq > 0 {
            // The poll asked for events after a number of the previous run, so the next one asks for all.
            self.known.seq = 0;
            events.clear();
        }
        self.known.seq = events.last().and_then(|event| event["seq"].as_u64()).unwrap_or(self.known.seq);
        self.known.figures_ms = traffic.last_time_ms().unwrap_or(self.known.figures_ms);
        (self.reachable, self.unreachable_since_ms, self.reason) = (true, None, None);
        (self.status, self.last_status, self.reported_ms) = (Some(status), None, Some(time_ms));
        self.resources = Some(resources);
        self.findings = Some(findings);
        self.foreign = false;
        (self.fault_injection, self.never_seen, self.misses) = (fault_injection, false, 0);
        let update = MemberView { traffic, events: events.into(), ..self.without_history() };
        self.traffic.append(&update.traffic);
        append_bounded(&mut self.events, &update.events, REPORT_EVENTS_MAX);
        update
    }

    fn miss(&mut self, error: PollError, silence: Silence, time_ms: u64) -> MemberView {
        if self.misses == 0 {
            self.first_miss_ms = time_ms.saturating_sub(silence.ms).max(self.reported_ms.unwrap_or(0));
            self.never_seen = silence.is_lower_bound && self.reported_ms.is_none();
        }
        self.misses = self.misses.saturating_add(1);
        let is_outdated =
            self.reported_ms.is_none_or(|reported_ms| time_ms > reported_ms + REPORT_AGE_MS_MAX);
        if is_outdated || self.misses >= MISSES_UNREACHABLE {
            self.unreachable_since_ms = Some(self.first_miss_ms);
            self.last_status = self.status.take().or(self.last_status.take());
            (self.reachable, self.reason, self.resources) = (false, Some(error.reason), None);
            self.foreign = error.is_foreign;
        }
        self.without_history()
    }

    /// A copy without samples and events.
    fn without_history(&mut self) -> MemberView {
        let history = (std::mem::take(&mut self.traffic), std::mem::take(&mut self.events));
        let copy = self.clone();
        (self.traffic, self.events) = history;
        copy
    }
}

/// For how long no node has heard from a member on the Raft port.
#[derive(Debug, Clone, Copy)]
struct Silence {
    ms: u64,
    /// None of them has heard from it since they started.
    is_lower_bound: bool,
}

/// Uses all nodes that answered, because there may be no leader.
fn silence(round: &Round, name: &str) -> Silence {
    let statuses = round.iter().filter_map(|(_, report)| Some(&report.as_ref().ok()?.status));
    let members = statuses.clone().filter_map(|status| status["cluster"]["members"].as_array()).flatten();
    let named = members.filter(|member| member["name"] == name);
    let contact_ms = named.filter_map(|member| member["last_contact_ms"].as_u64()).min();
    let uptime_ms = statuses.filter_map(|status| status["node"]["uptime_ms"].as_u64()).max();
    Silence { ms: contact_ms.or(uptime_ms).unwrap_or(0), is_lower_bound: contact_ms.is_none() }
}

/// Asks all members for what is not in `known` yet.
pub(crate) async fn poll(worker: &Worker, history: &TrafficHistory, known: impl Fn(&str) -> Known) -> Round {
    let status = worker.node.status().await;
    let cluster_id = status.cluster.as_ref().map_or("", |cluster| &cluster.cluster_id);
    let peers = peers(&status).into_iter().map(|(id, address)| {
        let known = known(&address.name);
        async move {
            let report =
                ask(worker, id, &address, known).await.and_then(|report| report.of_cluster(cluster_id));
            (address, report)
        }
    });
    let mut round = join_all(peers).await;
    let name = &worker.shared.options.node_name;
    let known = known(name);
    let address = MemberAddress { name: name.clone(), haddr: status.node.haddr.clone() };
    let report = serde_json::to_value(NodeReport::new(worker, history, known, status))
        .and_then(serde_json::from_value)
        .map_err(|error| error.to_string().into());
    round.push((address, report));
    round
}

fn peers(status: &NodeStatus) -> Vec<(NodeId, MemberAddress)> {
    let members = status.cluster.iter().flat_map(|cluster| &cluster.members).map(|member| &member.member);
    let others = members.filter(|member| member.name != status.node.name).take(MEMBERS_MAX);
    others
        .map(|member| {
            (member.id, MemberAddress { name: member.name.clone(), haddr: member.addr.http.clone() })
        })
        .collect()
}

async fn ask(
    worker: &Worker,
    id: NodeId,
    address: &MemberAddress,
    known: Known,
) -> Result<Report, PollError> {
    let Known { seq, figures_ms } = known;
    let query = format!("since={seq}&figures_since_ms={figures_ms}");
    let report = match worker.node.mode().is_etcd() {
        true if address.haddr.is_empty() => {
            return Err("it has no HTTP port: start it with VAULTDB_HADDR".into())
        }
        true => etcd_members::report_of(&worker.node, id, query).await?.into(),
        false => {
            let client = worker.shared.options.client.with_timeout(MEMBER_TIMEOUT);
            let report = client.get(&address.haddr, &format!("/v1/observation?{query}")).await;
            report.map_err(|ClientError { kind, .. }| PollError {
                reason: kind.to_string(),
                is_foreign: kind.is_other_secret(),
            })?
        }
    };
    serde_json::from_slice(&report).map_err(|error| format!("unexpected response: {error}").into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn address(name: &str) -> MemberAddress {
        MemberAddress { name: name.into(), haddr: format!("{name}:1") }
    }

    fn report(started_ms: u64, seqs: std::ops::Range<u64>, status: Value) -> Result<Report, PollError> {
        let events = seqs.map(|seq| json!({"seq": seq, "time_ms": 100 + seq})).collect();
        let figures = json!({"minute_figures": [], "figures": [{"time_ms": 50, "requests": 0, "writes": 0, "errors": 0}]});
        let traffic = serde_json::from_value(figures).expect("samples");
        Ok(Report {
            started_ms,
            fault_injection: true,
            status,
            resources: Value::Null,
            traffic,
            events,
            findings: Value::Null,
        })
    }

    /// Updates hold what a round brought, the total is bounded, and a restarted node begins anew.
    #[test]
    fn rounds_add_up() {
        let mut reports = MemberReports::default();
        reports.merge(vec![(address("a"), report(1, 1..300, Value::Null))], 0);
        assert_eq!(reports.known("a"), Known { seq: 299, figures_ms: 50 });
        let updates = reports.merge(vec![(address("a"), report(1, 300..310, Value::Null))], 0);
        assert_eq!(updates[0].events.len(), 10);
        let all = reports.all();
        assert_eq!(all[0].events.len(), REPORT_EVENTS_MAX);
        assert_eq!(all[0].events[0]["seq"], 10);
        reports.merge(vec![(address("a"), report(2, 0..0, Value::Null))], 0);
        assert_eq!(reports.known("a").seq, 0);
        reports.merge(vec![(address("b"), report(1, 0..0, Value::Null))], 0);
        assert_eq!(reports.all().len(), 1, "a is no longer a member");
    }

    #[test]
    fn a_member_is_foreign_while_it_reports_another_cluster() {
        let mut reports = MemberReports::default();
        for (id, is_foreign) in [("other", true), ("own", false)] {
            let report =
                report(1, 1..2, json!({"cluster": {"id": id}})).and_then(|report| report.of_cluster("own"));
            assert_eq!(reports.merge(vec![(address("a"), report)], 0)[0].foreign, is_foreign);
        }
    }

    /// A member is unreachable after the second miss in a row, since the first.
    #[test]
    fn one_miss_is_tolerated() {
        let mut reports = MemberReports::default();
        reports.merge(vec![(address("a"), report(1, 1..2, Value::Null))], 1_000);
        for (time_ms, reachable, since) in [(2_000, true, None), (3_000, false, Some(2_000))] {
            let updates = reports.merge(vec![(address("a"), Err("no answer in time".into()))], time_ms);
            assert_eq!((updates[0].reachable, updates[0].unreachable_since_ms), (reachable, since));
            assert!(updates[0].events.is_empty());
        }
        reports.merge(vec![(address("a"), report(1, 2..3, Value::Null))], 4_000);
        let updates = reports.merge(vec![(address("a"), Err("refused".into()))], 5_000);
        assert!(updates[0].reachable, "an answer resets the count");
    }

    /// The view of a member that does not answer, given when each of two followers last heard from it.
    fn down_without_a_leader(contacts_ms: [Option<u64>; 2]) -> MemberView {
        let [a, b] = contacts_ms.map(|ms| {
            let status = json!({"node": {"state": "follower", "uptime_ms": 9_000},
                "cluster": {"members": [{"name": "c", "last_contact_ms": ms}]}});
            report(1, 1..2, status)
        });
        let round = vec![(address("a"), a), (address("b"), b), (address("c"), Err("refused".into()))];
        MemberReports::default().merge(round, 10_000).remove(2)
    }

    #[test]
    fn unreachable_since_the_latest_contact_of_any_node() {
        let seen = down_without_a_leader([Some(7_000), Some(6_000)]);
        assert_eq!((seen.unreachable_since_ms, seen.never_seen), (Some(4_000), false));
        let unseen = down_without_a_leader([None, None]);
        assert_eq!((unseen.unreachable_since_ms, unseen.never_seen), (Some(1_000), true));
    }

    #[test]
    fn unreachable_member_keeps_its_last_status() {
        let mut reports = MemberReports::default();
        reports.merge(vec![(address("a"), report(1, 1..2, json!("last")))], 1_000);
        for time_ms in [11_000, 21_000] {
            let down = reports.merge(vec![(address("a"), Err("refused".into()))], time_ms).remove(0);
            assert_eq!((down.status, down.last_status), (None, Some(json!("last"))));
            assert_eq!(down.reported_ms, Some(1_000));
        }
    }

    /// A member that was down before the first poll is unreachable since the leader last heard from it.
    #[test]
    fn unreachable_since_the_leaders_last_contact() {
        let mut reports = MemberReports::default();
        let leader = json!({"node": {"state": "leader"},
            "cluster": {"members": [{"name": "b", "last_contact_ms": 700}]}});
        let round = |b| vec![(address("a"), report(1, 1..2, leader.clone())), (address("b"), b)];
        reports.merge(round(Err("refused".into())), 10_000);
        let updates = reports.merge(round(Err("no answer in time".into())), 11_000);
        assert_eq!((updates[1].reachable, updates[1].unreachable_since_ms), (false, Some(9_300)));
        assert_eq!(updates[1].reason.as_deref(), Some("no answer in time"));
        let updates = reports.merge(round(report(1, 1..2, Value::Null)), 12_000);
        assert_eq!((updates[1].reachable, updates[1].unreachable_since_ms), (true, None));
    }
}
