//! `GET /version` and `GET /health`. They need no token.

use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::{Method, Request, StatusCode};
use serde_json::json;
use vaultdb_actors::{is_second_cluster, SECOND_CLUSTER};
use vaultdb_kv::Consistency;

use super::maintenance::{alarms, CLUSTER_VERSION, SERVER_VERSION};
use crate::answer::{document, plain, Answer};
use crate::outbox::Outbox;
use crate::worker::Worker;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers all paths that are no methods.
pub(crate) async fn serve<B>(worker: &Worker, outbox: &Rc<Outbox>, request: &Request<B>) -> Answer {
    match request.uri().path() {
        "/version" | "/health" if request.method() != Method::GET => {
            plain(outbox, StatusCode::METHOD_NOT_ALLOWED)
        }
        "/version" => {
            let versions = json!({ "etcdserver": SERVER_VERSION, "etcdcluster": CLUSTER_VERSION });
            document(outbox, StatusCode::OK, &versions)
        }
        "/health" => {
            let (status, health, reason) =
                match check(worker, request.uri().query().unwrap_or_default()).await {
                    Ok(()) => (StatusCode::OK, "true", String::new()),
                    Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
                };
            document(outbox, status, &json!({ "health": health, "reason": reason }))
        }
        _ => plain(outbox, StatusCode::NOT_FOUND),
    }
}

async fn check(worker: &Worker, query: &str) -> Result<(), String> {
    if is_second_cluster(&worker.node) {
        return Err(SECOND_CLUSTER.into());
    }
    let has =
        |name: &str, value: &str| query.split('&').any(|pair| pair.split_once('=') == Some((name, value)));
    if let Some(alarm) =
        alarms(&worker.node.status().await).find(|alarm| !has("exclude", alarm.as_str_name()))
    {
        return Err(format!("ALARM {}", alarm.as_str_name()));
    }
    let level = if has("serializable", "true") { Consistency::Stale } else { Consistency::Linearizable };
    let read = worker.node.freshen(level.into(), Instant::now() + HEALTH_TIMEOUT).await;
    read.map(drop).map_err(|_| "RAFT NO LEADER".into())
}
