//! Fault injection: `/v1/faults`, and `/v1/members/{name}/faults`, which forwards to that member because a browser
//! may only talk to the node that served its page.
//!
//! Without `--enable-fault-injection` these routes do not exist.

use std::time::{Duration, Instant};

use actix_web::dev::Payload;
use actix_web::http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;
use vaultdb_actors::{ActorFault, DataFile, FaultError, FaultRequest};
use vaultdb_client::Method;
use vaultdb_kv::faults::FAULT_DURATION_MAX;
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{ActiveFault, FaultKind};

use crate::handlers::admin_request::AdminRequest;
use crate::problem::{Code, Problem};
use crate::request::json::parse;
use crate::request::query::number;
use crate::response::reply::{Media, Reply};
use crate::route::Verb;
use crate::worker::{no_such_route, Call, Worker};

const DURATION_DEFAULT: Duration = Duration::from_secs(10);
const COMPONENT_BYTES_MAX: usize = 64;
/// Time in which another member must answer: it injects faults at once.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// The fields of each kind, and whether they are required.
const KINDS: [(&str, &[(&str, bool)]); 10] = [
    ("actor_panic", &[("component", true)]),
    ("actor_hang", &[("component", true), ("duration", false)]),
    ("fsync_delay", &[("delay", true), ("duration", false)]),
    ("fsync_fail", &[("duration", false)]),
    ("peer_drop", &[("peer", false), ("duration", false)]),
    ("peer_delay", &[("peer", false), ("delay", true), ("duration", false)]),
    ("large_message_drop", &[("duration", false)]),
    ("disk_full", &[("duration", false)]),
    ("flip_bits", &[("file", true)]),
    ("state_flip", &[]),
];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultBody {
    kind: String,
    component: Option<String>,
    peer: Option<String>,
    delay: Option<String>,
    duration: Option<String>,
    file: Option<String>,
}

#[derive(Debug, Default, Serialize)]
struct FaultView {
    /// `null` for a fault that cannot be cleared.
    id: Option<u64>,
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    component: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'static str>,
    remaining_ms: u64,
}

/// `POST /v1/faults`
pub(crate) async fn inject(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    check_enabled(worker, &call)?;
    let request = AdminRequest::read(worker, &call, payload).await?;
    let order = parse_order(parse(&request.body)?)?;
    let view = FaultView::of_order(&order);
    let injected = timeout_at(request.deadline.into(), worker.node.inject_fault(order)).await;
    let no_answer = |_| Problem::new(Code::Internal, "no response within the request's timeout");
    let active = injected.map_err(no_answer)??;
    Ok(Reply::json(&active.as_ref().map_or(view, FaultView::of_active)))
}

/// `GET /v1/faults`
pub(crate) fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    check_enabled(worker, &call)?;
    let faults = worker.node.active_faults();
    Ok(Reply::json_field("faults", Vec::from_iter(faults.iter().map(FaultView::of_active))))
}

/// `DELETE /v1/faults`
pub(crate) async fn clear_all(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    check_enabled(worker, &call)?;
    clear(worker, call, payload, None).await
}

/// `DELETE /v1/faults/{id}`
pub(crate) async fn clear_one(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    check_enabled(worker, &call)?;
    let id = number(call.raw_key).ok_or_else(|| Problem::parameter("id", "must be the number of a fault"))?;
    clear(worker, call, payload, Some(id)).await
}

async fn clear(worker: &Worker, call: Call<'_>, payload: Payload, id: Option<u64>) -> Result<Reply, Problem> {
    AdminRequest::read(worker, &call, payload).await?;
    Ok(Reply::json_field("cleared", worker.node.clear_faults(id)))
}

/// `/v1/members/{name}/faults`: forwards the request to the member, and returns its answer.
pub(crate) async fn forward(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    check_enabled(worker, &call)?;
    let name = call.raw_key;
    check_node_name(name)?;
    let request = AdminRequest::read(worker, &call, payload).await?;
    let cluster = worker.node.status().await.cluster;
    let member = cluster.iter().flat_map(|cluster| &cluster.members).find(|other| other.member.name == name);
    let no_such_member = || Problem::new(Code::NoSuchMember, format!("{name} is not a member"));
    let address = member.ok_or_else(no_such_member)?.member.addr.http.clone();
    let method = match call.verb {
        Verb::Post => Method::POST,
        Verb::Delete => Method::DELETE,
        Verb::Get | Verb::Head | Verb::Put | Verb::Other => Method::GET,
    };
    let timeout = request.deadline.saturating_duration_since(Instant::now()).min(MEMBER_TIMEOUT);
    let client = worker.shared.options.client.with_timeout(timeout);
    let answer = client.send(&address, method, "/v1/faults", request.body).await.map_err(|error| {
        Problem::new(Code::OutcomeUnknown, format!("{name} did not respond: {}", error.kind))
    })?;
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
    if status == StatusCode::UNAUTHORIZED {
        // Returned as it is, it would say that the client's own token is not valid.
        let detail = format!(
            "{name} does not recognise this node: compare the clocks and the cluster secrets of both"
        );
        return Err(Problem::new(Code::Internal, detail));
    }
    let media = if status.is_success() { Media::Json } else { Media::Problem };
    Ok(Reply { status, ..Reply::bytes(media, answer.body) })
}

fn check_enabled(worker: &Worker, call: &Call<'_>) -> Result<(), Problem> {
    match worker.node.may_inject_faults() {
        true => Ok(()),
        false => Err(no_such_route(call.http)),
    }
}

impl FaultView {
    fn of_active(fault: &ActiveFault) -> Self {
        let remaining = fault.until.saturating_duration_since(Instant::now());
        Self { id: Some(fault.id), remaining_ms: millis(remaining), ..Self::of_kind(&fault.kind) }
    }

    fn of_kind(kind: &FaultKind) -> Self {
        let (peer, delay) = match kind {
            FaultKind::FsyncDelay { delay } => (None, Some(*delay)),
            FaultKind::PeerDrop { peer } => (peer.clone(), None),
            FaultKind::PeerDelay { peer, delay } => (peer.clone(), Some(*delay)),
            FaultKind::FsyncFail | FaultKind::LargeMessageDrop | FaultKind::DiskFull => (None, None),
        };
        Self { kind: kind.name(), peer, delay: delay.map(format_duration), ..Self::default() }
    }

    fn of_order(order: &FaultRequest) -> Self {
        match order {
            FaultRequest::Timed { kind, duration } => {
                Self { remaining_ms: millis(*duration), ..Self::of_kind(kind) }
            }
            FaultRequest::Actor { component, fault } => {
                let (kind, remaining_ms) = match fault {
                    ActorFault::Panic => ("actor_panic", 0),
                    ActorFault::Hang(time) => ("actor_hang", millis(*time)),
                };
                Self { kind, component: Some(component.clone()), remaining_ms, ..Self::default() }
            }
            FaultRequest::FlipBits(file) => {
                Self { kind: "flip_bits", file: Some(file.name()), ..Self::default() }
            }
            FaultRequest::FlipState => Self { kind: "state_flip", ..Self::default() },
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// In the form that requests use.
fn format_duration(time: Duration) -> String {
    match time.subsec_nanos() % 1_000_000 {
        0 => format!("{}ms", time.as_millis()),
        _ => format!("{}us", time.as_micros()),
    }
}

/// # Errors
/// 400 `invalid_parameter` that names the field.
fn parse_order(body: FaultBody) -> Result<FaultRequest, Problem> {
    check_fields(&body)?;
    let FaultBody { kind, component, peer, delay, duration, file } = body;
    if let Some(peer) = &peer {
        check_node_name(peer).map_err(|bad| Problem::parameter("peer", bad.to_string()))?;
    }
    if component.as_ref().is_some_and(|name| name.len() > COMPONENT_BYTES_MAX) {
        return Err(Problem::parameter("component", format!("has more than {COMPONENT_BYTES_MAX} bytes")));
    }
    let delay = delay.map(|text| parse_time("delay", &text)).transpose()?.unwrap_or_default();
    let duration = duration.map(|text| parse_time("duration", &text)).transpose()?;
    let duration = duration.unwrap_or(DURATION_DEFAULT);
    let component = component.unwrap_or_default();
    let timed = |kind| Ok(FaultRequest::Timed { kind, duration });
    match &kind[..] {
        "actor_panic" => Ok(FaultRequest::Actor { component, fault: ActorFault::Panic }),
        "actor_hang" => Ok(FaultRequest::Actor { component, fault: ActorFault::Hang(duration) }),
        "fsync_delay" => timed(FaultKind::FsyncDelay { delay }),
        "fsync_fail" => timed(FaultKind::FsyncFail),
        "peer_drop" => timed(FaultKind::PeerDrop { peer }),
        "peer_delay" => timed(FaultKind::PeerDelay { peer, delay }),
        "large_message_drop" => timed(FaultKind::LargeMessageDrop),
        "disk_full" => timed(FaultKind::DiskFull),
        "flip_bits" => parse_data_file(&file.unwrap_or_default()).map(FaultRequest::FlipBits),
        "state_flip" => Ok(FaultRequest::FlipState),
        other => Err(not_one_of("kind", other, &KINDS.map(|(kind, _)| kind))),
    }
}

/// Refuses fields that do not belong to the kind, and missing fields that it requires.
fn check_fields(body: &FaultBody) -> Result<(), Problem> {
    let known = KINDS.iter().find(|(kind, _)| *kind == body.kind);
    let Some((kind, fields)) = known else {
        return Err(not_one_of("kind", &body.kind, &KINDS.map(|(kind, _)| kind)));
    };
    for (name, value) in [
        ("component", &body.component),
        ("peer", &body.peer),
        ("delay", &body.delay),
        ("duration", &body.duration),
        ("file", &body.file),
    ] {
        let is_required = fields.iter().find(|(field, _)| *field == name).map(|(_, required)| *required);
        match (is_required, value) {
            (None, Some(_)) => {
                return Err(Problem::parameter(name, format!("is not allowed with {kind}")));
            }
            (Some(true), None) => {
                return Err(Problem::parameter(name, format!("is required with {kind}")));
            }
            (None | Some(false), None) | (Some(_), Some(_)) => {}
        }
    }
    Ok(())
}

fn not_one_of(name: &'static str, given: &str, known: &[&str]) -> Problem {
    Problem::parameter(name, format!("\"{}\" is not one of {}", given.escape_debug(), known.join(", ")))
}

fn parse_time(name: &'static str, text: &str) -> Result<Duration, Problem> {
    let time = parse_duration(text).map_err(|reason| Problem::parameter(name, reason))?;
    if time.is_zero() || time > FAULT_DURATION_MAX {
        let reason = format!("must be from 1us to {}m", FAULT_DURATION_MAX.as_secs() / 60);
        return Err(Problem::parameter(name, reason));
    }
    Ok(time)
}

fn parse_data_file(text: &str) -> Result<DataFile, Problem> {
    let found = DataFile::ALL.into_iter().find(|file| file.name() == text);
    found.ok_or_else(|| not_one_of("file", text, &DataFile::ALL.map(DataFile::name)))
}

impl From<FaultError> for Problem {
    fn from(refusal: FaultError) -> Self {
        let detail = refusal.to_string();
        match refusal {
            FaultError::Disabled => Problem::new(Code::NoSuchRoute, detail),
            FaultError::NoSuchComponent { .. } => Problem::parameter("component", detail),
            FaultError::NoSuchPeer { .. } => Problem::parameter("peer", detail),
            FaultError::TooMany { faults_max } => {
                Problem::new(Code::Conflict, detail).with_limit(faults_max as u64)
            }
            FaultError::Impossible { .. } => Problem::new(Code::Conflict, detail),
            FaultError::Unavailable => Problem::new(Code::Starting, detail),
            FaultError::Failed { .. } => Problem::new(Code::Internal, detail),
        }
    }
}
