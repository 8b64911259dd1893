//! All paths that are no methods of etcd's API: the version, the health checks and the metrics. Only the metrics need a token.

mod checks;
mod grpc_health;
mod metrics;
mod query;

use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::{HeaderMap, Method, Request, StatusCode};
use serde_json::json;
use tonic::Code;
use vaultdb_actors::tokens::TokenCheck;
use vaultdb_actors::{serves_reads, start_obstacle};
use vaultdb_edge::{exposition, AuditEntry, Caller};
use vaultdb_kv::{Consistency, Need};

use self::checks::Probe;
use self::query::values;
use super::maintenance::{alarms, CLUSTER_VERSION, SERVER_VERSION};
use crate::answer::{document, failure, plain, success, text, Answer, PLAIN_TEXT};
use crate::call::caller_of;
use crate::error::Error;
use crate::request_body::RequestBody;
use crate::wire::Wire;
use crate::worker::{Client, Worker};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
const METRICS: &str = "/metrics";
const OPEN_HTTP_PORT: &str = "start the node with VAULTDB_HADDR=localhost:11000, and use that address";
const USE_HTTP_PORT: &str = "use the node's HTTP port (--haddr), by default 11000";

/// Whether the path reveals nothing and changes nothing, so that it may be asked under any host name.
pub(crate) fn is_public(path: &str) -> bool {
    matches!(path, "/health" | "/version") || Probe::find(path, "").is_some()
}

/// HAProxy's health check sends `OPTIONS`, unless its configuration names a method.
pub(crate) fn is_probe_method(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::OPTIONS)
}

pub(crate) async fn serve(worker: &Rc<Worker>, client: &Client, request: Request<Incoming>) -> Answer {
    if Wire::of(&request) == Wire::Grpc {
        let (head, body) = request.map(RequestBody::Direct).into_parts();
        let outcome = match head.uri.path() {
            grpc_health::CHECK => grpc_health::check(worker, client, body).await,
            grpc_health::WATCH => grpc_health::watch(worker, client, body).await,
            path => Err(Error::new(Code::Unimplemented, format!("{path} is not supported"))),
        };
        let refuse = |error| failure(Wire::Grpc, &client.outbox, error);
        return outcome.map_or_else(refuse, |body| success(Wire::Grpc, body));
    }
    // h2 would keep a body that nobody reads.
    let request = request.map(drop);
    let outbox = &client.outbox;
    let path = request.uri().path();
    let query = request.uri().query().unwrap_or_default();
    if !is_probe_method(request.method()) && (is_public(path) || path == METRICS) {
        return plain(outbox, StatusCode::METHOD_NOT_ALLOWED);
    }
    match path {
        "/version" => {
            let versions = json!({ "etcdserver": SERVER_VERSION, "etcdcluster": CLUSTER_VERSION, "storage": CLUSTER_VERSION });
            document(outbox, StatusCode::OK, &versions)
        }
        "/health" => {
            let (status, health, reason) = match check(worker, query).await {
                Ok(()) => (StatusCode::OK, "true", String::new()),
                Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
            };
            document(outbox, status, &json!({ "health": health, "reason": reason }))
        }
        METRICS => scrape(worker, client, request.headers()).await,
        _ => match Probe::find(path, query) {
            Some(probe) => {
                let (status, lines) = probe.run(&worker.node).await;
                text(outbox, status, PLAIN_TEXT, lines)
            }
            // etcd accepts this method on every path.
            None if request.method() == Method::OPTIONS => plain(outbox, StatusCode::OK),
            None if is_of_http_port(path) => {
                let advice = if worker.node.mode().is_etcd() { OPEN_HTTP_PORT } else { USE_HTTP_PORT };
                let detail =
                    format!("this port serves etcd's API: for VaultDB's commands and dashboard, {advice}");
                document(outbox, StatusCode::NOT_FOUND, &json!({ "code": "no_such_route", "detail": detail }))
            }
            None => plain(outbox, StatusCode::NOT_FOUND),
        },
    }
}

fn is_of_http_port(path: &str) -> bool {
    matches!(path, "/" | "/status" | "/key") || path.starts_with("/v1/") || path.starts_with("/key/")
}

async fn check(worker: &Worker, query: &str) -> Result<(), String> {
    if let Some(obstacle) = start_obstacle(&worker.node) {
        return Err(obstacle);
    }
    let has = |name, wanted| values(query, name).any(|value| value == wanted);
    if let Some(alarm) =
        alarms(&worker.node.status().await).find(|alarm| !has("exclude", alarm.as_str_name()))
    {
        return Err(format!("ALARM {}", alarm.as_str_name()));
    }
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    let read = match has("serializable", "true") {
        true => worker.node.local_read_barrier(Consistency::Stale.into(), deadline).await.map(drop),
        false => serves_reads(&worker.node, deadline).await,
    };
    read.map_err(|_| "RAFT NO LEADER".into())
}

async fn scrape(worker: &Worker, client: &Client, headers: &HeaderMap) -> Answer {
    let mut caller = caller_of(worker, client, headers);
    let outbox = &client.outbox;
    if let Err(error) = admit_scrape(worker, &mut caller).await {
        let status = error.audit_status();
        worker.shared.edge.audit_log.record(Some(status.as_u16()), false, false, || AuditEntry {
            who: caller.audit_name(),
            client: Some(client.address),
            method: "GET",
            route: METRICS,
            names: Vec::new(),
            status: Some(status.as_u16()),
        });
        return text(outbox, status, PLAIN_TEXT, format!("{}\n", error.text));
    }
    // Pages are large, and HTTP/2 lets a client ask for thousands without reading one.
    let page = metrics::page(worker).await;
    match outbox.has_own_room() {
        true => text(outbox, StatusCode::OK, exposition::MEDIA, page),
        false => plain(outbox, StatusCode::TOO_MANY_REQUESTS),
    }
}

/// The rule of the HTTP port. It works without a leader.
async fn admit_scrape(worker: &Worker, caller: &mut Caller) -> Result<(), Error> {
    let options = &worker.shared.options;
    if options.metrics_public {
        return Ok(());
    }
    caller.identify(&worker.node, TokenCheck::BestEffort, Instant::now() + options.request_timeout).await?;
    caller.admit(&worker.shared.edge.rate_limits)?;
    Ok(caller.check(&Need::Monitor)?)
}
