//! What members ask each other on behalf of their clients. In etcd mode, the Raft port is the only one at which they trust each other.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, Mutex};
use tokio::time::timeout;
use vaultdb_kv::NodeId;

use crate::context::Context;
use crate::transport::message::{Request, Response};

const ANSWER_MS_MAX: u64 = 800;
const WAITING_REQUESTS_MAX: usize = 16;

/// A member asks for this node's part of the dashboard.
pub struct ReportRequest {
    pub query: String,
    pub answer: oneshot::Sender<Bytes>,
}

/// Passes such requests to the HTTP server.
pub struct ReportRequests {
    sender: mpsc::Sender<ReportRequest>,
    waiting: Mutex<mpsc::Receiver<ReportRequest>>,
}

impl Default for ReportRequests {
    fn default() -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_REQUESTS_MAX);
        Self { sender, waiting: waiting.into() }
    }
}

impl ReportRequests {
    pub async fn next(&self) -> ReportRequest {
        self.waiting.lock().await.recv().await.expect("it has a sender")
    }

    pub async fn answer(&self, query: String) -> Response {
        let (answer, report) = oneshot::channel();
        // A full queue drops the request, which ends the wait.
        drop(self.sender.try_send(ReportRequest { query, answer }));
        match timeout(Duration::from_millis(ANSWER_MS_MAX), report).await {
            Ok(Ok(report)) => Response::Report(report),
            _ => Response::Refused("its HTTP server does not respond".into()),
        }
    }
}

pub async fn report_of(context: &Context, member: NodeId, query: String) -> Result<Bytes, String> {
    match context.call_peer(member, Request::GetReport(query), ANSWER_MS_MAX).await {
        Some(Response::Report(report)) => Ok(report),
        Some(Response::Refused(reason)) => Err(reason),
        _ => Err("no response on its peer port".into()),
    }
}
