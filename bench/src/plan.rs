//! What to measure, and its limits.

use std::time::Duration;

use vaultdb_kv::member::check_address;
use vaultdb_kv::Consistency;

use crate::keys::{KeySpace, KEYS_MAX, KEY_BYTES};

const CONNECTIONS_MAX: usize = 10_000;
/// The server's limit for a batch.
pub const PAIRS_MAX: usize = vaultdb_kv::limits::BATCH_PAIRS_MAX;
const RATE_PER_S_MAX: u64 = 1_000_000;
/// For a measurement, warm-up or request.
const TIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// Memory for the requests of all connections together.
const REQUEST_BYTES_TOTAL_MAX: usize = 1 << 30;
/// With a larger exponent nearly all requests go to one key.
const ZIPF_THETA_MAX: f64 = 10.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// `PUT /v1/kv/{key}`.
    Put,
    /// `GET /v1/kv/{key}`.
    Get,
    /// A get in `read_percent` of all requests, else a put.
    Mixed { read_percent: u8 },
    /// `POST /key`.
    Batch { pairs: usize },
    /// `POST /v1/incr/{key}-counter`.
    Incr,
}

impl Operation {
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::Mixed { .. } => "mixed",
            Operation::Batch { .. } => "batch",
            Operation::Incr => "incr",
        }
    }

    /// Number of keys in one request.
    pub fn pairs(self) -> usize {
        match self {
            Operation::Incr | Operation::Put | Operation::Get | Operation::Mixed { .. } => 1,
            Operation::Batch { pairs } => pairs,
        }
    }
}

/// When writes are acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Ack {
    /// When a majority has them on disk.
    #[default]
    Majority,
    /// When the leader has them on disk. They can be lost.
    Leader,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub operation: Operation,
    /// `host:port`. Connections are distributed evenly.
    pub endpoints: Vec<String>,
    /// One run for each of these numbers of connections.
    pub connections: Vec<usize>,
    /// `None`: a closed loop, in which each connection sends its next request after the last response. Otherwise an
    /// open loop, in which requests are due at fixed times.
    pub rate_per_s: Option<u64>,
    pub keys: KeySpace,
    pub value_bytes: usize,
    pub duration: Duration,
    /// Load before the measurement.
    pub warmup: Duration,
    pub request_timeout: Duration,
    pub ack: Ack,
    /// `None`: the server's default.
    pub consistency: Option<Consistency>,
    /// Whether to write every key before the first run.
    pub prefill: bool,
    /// Whether a read fails if its value is not the one from the prefill.
    pub verify: bool,
}

impl Default for Plan {
    /// A closed loop of puts to `localhost:11000`.
    fn default() -> Self {
        Self {
            operation: Operation::Put,
            endpoints: vec!["localhost:11000".into()],
            connections: vec![64],
            rate_per_s: None,
            keys: KeySpace { count: 100_000, seed: 1, zipf_theta: None },
            value_bytes: 100,
            duration: Duration::from_secs(10),
            warmup: Duration::from_secs(2),
            request_timeout: Duration::from_secs(10),
            ack: Ack::Majority,
            consistency: None,
            prefill: false,
            verify: false,
        }
    }
}

impl Plan {
    /// # Errors
    /// A sentence that names the flag of `vaultdb bench`.
    pub fn check(&self) -> Result<(), String> {
        let check = |flag: &str, is_valid: bool, reason: String| match is_valid {
            true => Ok(()),
            false => Err(format!("flag --{flag}: {reason}")),
        };
        for endpoint in &self.endpoints {
            let reason = format!("\"{}\" is not host:port", endpoint.escape_debug());
            check("endpoints", check_address(endpoint).is_ok(), reason)?;
        }
        check("endpoints", !self.endpoints.is_empty(), "there must be at least one".into())?;
        let (least, most) = (self.connections.iter().min(), self.connections.iter().max());
        let connections = *most.unwrap_or(&0);
        let is_valid = least.is_some_and(|least| *least >= 1) && connections <= CONNECTIONS_MAX;
        check("connections", is_valid, format!("each number must be 1 to {CONNECTIONS_MAX}"))?;
        let is_valid = self.rate_per_s.is_none_or(|rate| (1..=RATE_PER_S_MAX).contains(&rate));
        check("rate", is_valid, format!("it must be 1 to {RATE_PER_S_MAX} requests per second"))?;
        check("keys", (1..=KEYS_MAX).contains(&self.keys.count), format!("it must be 1 to {KEYS_MAX}"))?;
        let is_valid = self.keys.zipf_theta.is_none_or(|theta| theta > 0.0 && theta <= ZIPF_THETA_MAX);
        check("zipf", is_valid, format!("it must be above 0 and at most {ZIPF_THETA_MAX}"))?;
        let is_valid = !matches!(self.operation, Operation::Mixed { read_percent: 101.. });
        check("read-percent", is_valid, "it must be 0 to 100".into())?;
        let pairs = self.operation.pairs();
        check("pairs", (1..=PAIRS_MAX).contains(&pairs), format!("it must be 1 to {PAIRS_MAX}"))?;
        check("keys", self.keys.count >= pairs as u64, "it must be at least --pairs".into())?;
        let is_valid = !self.verify || self.operation == Operation::Get;
        check("verify", is_valid, "only get can check values".into())?;
        for (flag, time) in [("duration", self.duration), ("timeout", self.request_timeout)] {
            let is_valid = !time.is_zero() && time <= TIME_MAX;
            check(flag, is_valid, "it must be above 0 and at most 24h".into())?;
        }
        check("warmup", self.warmup <= TIME_MAX, "it must be at most 24h".into())?;
        let request_bytes = self.value_bytes.saturating_add(KEY_BYTES).saturating_mul(pairs);
        let is_valid = request_bytes.saturating_mul(connections) <= REQUEST_BYTES_TOTAL_MAX;
        let limit_mib = REQUEST_BYTES_TOTAL_MAX >> 20;
        let reason = format!("the requests of {connections} connections take more than {limit_mib} MiB");
        check("value-size", is_valid, reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_flag() {
        let good = Plan::default();
        assert_eq!(good.check(), Ok(()));
        let keys = |count, zipf_theta| KeySpace { count, seed: 1, zipf_theta };
        let batch = |pairs| Operation::Batch { pairs };
        let bad = [
            ("endpoints", Plan { endpoints: vec!["h".into()], ..good.clone() }),
            ("endpoints", Plan { endpoints: vec![], ..good.clone() }),
            ("connections", Plan { connections: vec![], ..good.clone() }),
            ("connections", Plan { connections: vec![1, 0], ..good.clone() }),
            ("rate", Plan { rate_per_s: Some(0), ..good.clone() }),
            ("keys", Plan { keys: keys(0, None), ..good.clone() }),
            ("zipf", Plan { keys: keys(1, Some(0.0)), ..good.clone() }),
            ("zipf", Plan { keys: keys(1, Some(f64::NAN)), ..good.clone() }),
            ("read-percent", Plan { operation: Operation::Mixed { read_percent: 101 }, ..good.clone() }),
            ("pairs", Plan { operation: batch(0), ..good.clone() }),
            ("pairs", Plan { operation: batch(PAIRS_MAX + 1), ..good.clone() }),
            ("keys", Plan { operation: batch(100), keys: keys(99, None), ..good.clone() }),
            ("verify", Plan { verify: true, ..good.clone() }),
            ("duration", Plan { duration: Duration::ZERO, ..good.clone() }),
            ("timeout", Plan { request_timeout: Duration::ZERO, ..good.clone() }),
            ("warmup", Plan { warmup: TIME_MAX * 2, ..good.clone() }),
            ("value-size", Plan { value_bytes: 1 << 20, connections: vec![1_025], ..good.clone() }),
        ];
        for (flag, plan) in bad {
            let refused = plan.check().expect_err(flag);
            assert!(refused.starts_with(&format!("flag --{flag}: ")), "{refused}");
        }
    }
}
