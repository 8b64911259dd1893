//! `GET /v1/observation`: what a node reports to the node that shows the whole cluster.

use std::rc::Rc;
use std::sync::Arc;

use serde::Serialize;
use vaultdb_actors::fairness::{CallerReport, REPORT_PERIOD};
use vaultdb_actors::process_stats::LinuxStats;
use vaultdb_actors::{etcd_members, Event, EventSubject, Finding, NodeStatus, EVENTS_MAX};
use vaultdb_client::CallerLoad;
use vaultdb_kv::{unix_ms, Principal, SlowRequest};

use crate::dashboard::traffic_history::{Samples, TrafficHistory};
use crate::problem::Problem;
use crate::request::query::find_number;
use crate::response::reply::Reply;
use crate::response::status_json::StatusView;
use crate::worker::{Call, Worker};

/// A report has the latest events only.
pub(crate) const REPORT_EVENTS_MAX: usize = 300;

/// What the caller has already, and the report therefore leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Known {
    /// Number of the last event.
    pub(crate) seq: u64,
    /// Time of the last traffic sample.
    pub(crate) figures_ms: u64,
}

#[derive(Serialize)]
pub(crate) struct NodeReport<'a> {
    node: &'a str,
    /// Identifies this run of the process: event numbers start again with each.
    started_ms: u64,
    time_ms: u64,
    fault_injection: bool,
    status: StatusView,
    resources: Resources,
    #[serde(flatten)]
    traffic: Samples,
    events: Vec<ReportedEvent>,
    findings: Vec<Finding>,
}

#[derive(Serialize)]
struct ReportedEvent {
    #[serde(flatten)]
    event: Event,
    #[serde(flatten)]
    subject: Option<EventSubject>,
}

/// `null` where the system does not tell.
#[derive(Serialize)]
struct Resources {
    resident_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
    callers: Vec<CallerLoad>,
    slow_requests: Vec<SlowRequest>,
}

pub(crate) async fn report(
    worker: &Worker,
    history: &TrafficHistory,
    call: Call<'_>,
) -> Result<Reply, Problem> {
    let known = Known::parse(call.http.uri().query())?;
    let status = worker.node.status().await;
    let report = NodeReport::new(worker, history, known, status);
    Ok(Reply::json(&report).at(report.status.store.revision))
}

/// Nodes in etcd mode have no credentials for each other's HTTP ports, so they ask on the Raft port.
pub(crate) async fn report_to_members(worker: Rc<Worker>, history: Arc<TrafficHistory>) {
    loop {
        let request = etcd_members::next_report_request(&worker.node).await;
        let known = Known::parse(Some(&request.query)).unwrap_or_default();
        let status = worker.node.status().await;
        let report = serde_json::to_vec(&NodeReport::new(&worker, &history, known, status));
        // The member may have given up.
        drop(request.answer.send(report.expect("all keys are text").into()));
    }
}

fn load(CallerReport { name, connections, requests, cost, delayed, refused }: CallerReport) -> CallerLoad {
    let [requests_per_s, cost_per_s, delayed_per_s, refused_per_s] =
        [requests, cost, delayed, refused].map(|count| count as f64 / REPORT_PERIOD.as_secs_f64());
    CallerLoad { name, connections, requests_per_s, cost_per_s, delayed_per_s, refused_per_s }
}

/// Gives a caller that is a member its name. Its credential has only its ID, which people would take for the number in a name.
fn name_member(caller: &mut String, status: &NodeStatus) {
    let mut members = status.cluster.iter().flat_map(|cluster| &cluster.members).map(|known| &known.member);
    if let Some(member) = members.find(|member| Principal::Node(member.id).to_string() == *caller) {
        *caller = format!("member {}", member.name);
    }
}

impl Known {
    fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let number = |name| Ok::<_, Problem>(find_number(query, name)?.unwrap_or(0));
        Ok(Self { seq: number("since")?, figures_ms: number("figures_since_ms")? })
    }
}

impl<'a> NodeReport<'a> {
    pub(crate) fn new(
        worker: &'a Worker,
        history: &TrafficHistory,
        known: Known,
        status: NodeStatus,
    ) -> Self {
        let mut events = worker.node.events().page(known.seq, EVENTS_MAX).events;
        events.drain(..events.len().saturating_sub(REPORT_EVENTS_MAX));
        let events = events.into_iter().map(|event| ReportedEvent { subject: event.subject.clone(), event });
        let mut callers = Vec::from_iter(worker.shared.edge.callers.report().into_iter().map(load));
        let mut slow_requests = worker.shared.edge.slow_log.latest();
        let names = callers.iter_mut().map(|load| &mut load.name);
        names
            .chain(slow_requests.iter_mut().map(|slow| &mut slow.caller))
            .for_each(|name| name_member(name, &status));
        Self {
            node: &worker.shared.options.node_name,
            started_ms: history.started_ms,
            time_ms: unix_ms(),
            fault_injection: worker.node.may_inject_faults(),
            resources: Resources {
                resident_bytes: LinuxStats::resident_bytes().ok(),
                disk_free_bytes: status.disk.map(|disk| disk.free_bytes),
                disk_total_bytes: status.disk.map(|disk| disk.total_bytes),
                callers,
                slow_requests,
            },
            traffic: history.since(known.figures_ms),
            findings: status.health.components.iter().flat_map(|part| part.findings.clone()).collect(),
            status: StatusView::of(status),
            events: events.collect(),
        }
    }
}
