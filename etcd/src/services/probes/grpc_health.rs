//! The service `grpc.health.v1.Health`. As in etcd, it needs no token, knows only the service "", and does not ask for a leader.

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::stream::{unfold, StreamExt};
use futures::FutureExt;
use tokio::time::sleep;
use tonic::Code;
use vaultdb_actors::standing;
use vaultdb_edge::collect_body;

use crate::answer::AnswerBody;
use crate::error::Error;
use crate::proto::health::health_check_response::ServingStatus;
use crate::proto::health::{HealthCheckRequest, HealthCheckResponse};
use crate::request_body::RequestBody;
use crate::wire::Wire;
use crate::worker::{Client, Worker};

pub(super) const CHECK: &str = "/grpc.health.v1.Health/Check";
pub(super) const WATCH: &str = "/grpc.health.v1.Health/Watch";
const REQUEST_BYTES_MAX: usize = 1024;
/// Time between two looks at the status, for each watch.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn check(worker: &Worker, client: &Client, body: RequestBody) -> Result<AnswerBody, Error> {
    let _place = client.admit_health_call()?;
    match status(worker, &read(worker, body).await?) {
        ServingStatus::ServiceUnknown => Err(Error { code: Code::NotFound, text: "unknown service".into() }),
        status => Ok(AnswerBody::Message(Wire::Grpc, client.outbox.add(encode(status), None))),
    }
}

/// Sends the status and each change of it. When the node stops, the stream says so and ends.
pub(super) async fn watch(
    worker: &Rc<Worker>,
    client: &Client,
    body: RequestBody,
) -> Result<AnswerBody, Error> {
    let place = client.admit_health_call()?;
    let request = read(worker, body).await?;
    let outbox = client.outbox.clone();
    let changes = unfold((worker.clone(), request, None, place), async |(worker, request, last, place)| {
        let change = next_status(&worker, &request, last).await;
        Some((change.clone(), (worker, request, change.ok(), place)))
    });
    let messages = changes.map(move |change| Ok(outbox.add(encode(change?), None)));
    Ok(AnswerBody::Stream(Wire::Grpc, client.outbox.clone(), messages.boxed_local()))
}

async fn next_status(
    worker: &Worker,
    request: &HealthCheckRequest,
    last: Option<ServingStatus>,
) -> Result<ServingStatus, Error> {
    loop {
        let current = status(worker, request);
        if Some(current) != last {
            return Ok(current);
        }
        tokio::select! {
            () = sleep(WATCH_INTERVAL) => {}
            () = worker.shared.stop.wait() => {
                let is_news = last == Some(ServingStatus::Serving);
                return if is_news { Ok(ServingStatus::NotServing) } else { Err(Error::STOPPED) };
            }
        }
    }
}

fn status(worker: &Worker, request: &HealthCheckRequest) -> ServingStatus {
    let is_stopping = worker.shared.stop.wait().now_or_never().is_some();
    if !request.service.is_empty() {
        ServingStatus::ServiceUnknown
    } else if !is_stopping && standing(&worker.node).is_some_and(|standing| !standing.is_second()) {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

async fn read(worker: &Worker, body: RequestBody) -> Result<HealthCheckRequest, Error> {
    let deadline = Instant::now() + worker.shared.options.request_timeout;
    let bytes = collect_body(body, REQUEST_BYTES_MAX, None, Vec::new(), deadline).await?;
    Wire::Grpc.decode(&bytes)
}

fn encode(status: ServingStatus) -> Vec<u8> {
    Wire::Grpc.encode(&HealthCheckResponse { status: status.into() })
}
