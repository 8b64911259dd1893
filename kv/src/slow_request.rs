//! An entry in the log of slow requests. It never has a value.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRequest {
    pub node: String,
    /// The Unix time of its end.
    pub time_ms: u64,
    /// A user, a token or a certificate, or else an IP address.
    pub caller: String,
    /// Such as `PUT /v1/kv/{key}` or `etcd Range`.
    pub operation: String,
    /// The first key or range that it names, in quotes and with escapes. It may be empty.
    pub keys: String,
    /// The HTTP status, also for the etcd port. `None` if the client went away before.
    pub status: Option<u16>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub took_ms: u64,
    /// The longest comes first.
    pub stages: Vec<StageTime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageTime {
    pub stage: String,
    pub ms: u64,
}

impl fmt::Display for SlowRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { caller, operation, keys, received_bytes, sent_bytes, took_ms, .. } = self;
        let stages =
            Vec::from_iter(self.stages.iter().map(|StageTime { stage, ms }| format!("{stage} {ms}")))
                .join(", ");
        let status = self.status.map_or("cancelled".into(), |status| format!("status {status}"));
        let request = format!("{operation} {keys}");
        write!(
            f,
            "{took_ms} ms ({stages}): {} from {}, {status}, {received_bytes} bytes received, {sent_bytes} sent",
            request.trim_end(),
            caller.escape_debug()
        )
    }
}
