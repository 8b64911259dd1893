//! `vaultdb bench`: from its flags to a plan for the load generator.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use vaultdb_bench::{Access, Ack, KeySpace, Operation, Output, Plan};
use vaultdb_kv::units::{parse_duration, parse_size};
use vaultdb_kv::Consistency;

use crate::commands::client_args::{endpoints, ClientArgs};
use crate::failure::Failure;

const AFTER_HELP: &str = "\
Closed loop (without --rate): each connection sends its next request after the previous response.
Open loop (--rate): requests are due at fixed times. Latency counts from the due time, so stalls show.

Latencies include only successful requests. Reading a missing key is an error, so use --prefill.
docs/internals/benchmarks.md explains how errors are counted and describes the JSON output.

Examples:
  vaultdb bench
  vaultdb bench put --endpoints :11000,:11001 --connections 64 --value-size 1KiB --duration 30s
  vaultdb bench mixed --read-percent 90 --prefill --rate 5000 --connections 256 --output json

Exit codes: 0 measured, 1 no endpoint could be reached or no request of a run succeeded, 2 usage.";

/// Loads running nodes and prints rate, latency and errors. Writes only keys under _bench/.
#[derive(Debug, Parser)]
#[command(after_help = AFTER_HELP)]
pub struct BenchArgs {
    /// What each request does: put and get one key, mixed does either, batch writes --pairs keys, incr adds 1 to a counter
    #[arg(value_enum, default_value = "put")]
    operation: OperationName,
    /// HTTP addresses of nodes; connections are spread over them in turn [default: VAULTDB_ENDPOINTS, or localhost:11000]
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT...]")]
    endpoints: Vec<String>,
    /// Numbers of connections, one run each; in an open loop also the most requests in flight
    #[arg(long, value_name = "N[,N...]", value_delimiter = ',', default_value = "1,64,256")]
    connections: Vec<usize>,
    /// Open loop: requests a second, over all connections
    #[arg(long, value_name = "N")]
    rate: Option<u64>,
    /// Length of each measurement
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
    /// Warm-up time before each measurement
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    warmup: Duration,
    /// Request timeout; a request that exceeds it fails, and its connection is closed
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// Number of distinct keys, of 16 bytes each
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    keys: u64,
    /// Choose keys from a Zipf distribution with this exponent, such as 0.99 [default: uniform]
    #[arg(long, value_name = "THETA")]
    zipf: Option<f64>,
    /// The same seed draws the same keys on each connection
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Size of each value
    #[arg(long, value_name = "SIZE", default_value = "100", value_parser = parse_size)]
    value_size: u64,
    /// mixed: share of the requests that read
    #[arg(long, value_name = "PERCENT", default_value_t = 50)]
    read_percent: u8,
    /// batch: pairs of each request, at most 128; their keys are spread evenly from the one drawn
    #[arg(long, value_name = "N", default_value_t = 100)]
    pairs: usize,
    /// When writes are acknowledged
    #[arg(long, value_enum, default_value = "majority")]
    ack: AckName,
    /// Level of reads, such as linearizable or stale [default: the node's]
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Consistency>,
    /// Write every key once before the first run
    #[arg(long)]
    prefill: bool,
    /// get: count a response that is not what --prefill wrote as the error wrong_value
    #[arg(long)]
    verify: bool,
    /// How to print the results
    #[arg(long, value_enum, default_value = "table")]
    output: OutputName,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum OperationName {
    Put,
    Get,
    Mixed,
    Batch,
    Incr,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum AckName {
    Majority,
    Leader,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum OutputName {
    Table,
    Json,
}

#[derive(Debug)]
pub struct Bench {
    plan: Plan,
    access: Access,
    output: Output,
}

impl BenchArgs {
    /// # Errors
    /// One sentence that names the flag.
    pub fn plan(self, env: &[(OsString, OsString)]) -> Result<Bench, String> {
        let credentials = self.client.credentials(env)?;
        let given = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let endpoints = endpoints("flag --endpoints", given.as_deref(), env, &credentials)?;
        let token = credentials.bearer.map(|bearer| bearer());
        let operation = match self.operation {
            OperationName::Put => Operation::Put,
            OperationName::Incr => Operation::Incr,
            OperationName::Get => Operation::Get,
            OperationName::Mixed => Operation::Mixed { read_percent: self.read_percent },
            OperationName::Batch => Operation::Batch { pairs: self.pairs },
        };
        let plan = Plan {
            operation,
            endpoints,
            connections: self.connections,
            rate_per_s: self.rate,
            keys: KeySpace { count: self.keys, seed: self.seed, zipf_theta: self.zipf },
            value_bytes: usize::try_from(self.value_size).unwrap_or(usize::MAX),
            duration: self.duration,
            warmup: self.warmup,
            request_timeout: self.timeout,
            ack: match self.ack {
                AckName::Majority => Ack::Majority,
                AckName::Leader => Ack::Leader,
            },
            consistency: self.consistency,
            prefill: self.prefill,
            verify: self.verify,
        };
        plan.check().map_err(|error| error.to_string())?;
        let output = match self.output {
            OutputName::Table => Output::Table,
            OutputName::Json => Output::Json,
        };
        Ok(Bench { plan, access: Access { tls: credentials.tls, token }, output })
    }
}

impl Bench {
    /// Measures and prints to standard output.
    ///
    /// # Errors
    /// When nothing could be measured, or no request of a run succeeded.
    pub fn run(&self) -> Result<(), Failure> {
        match vaultdb_bench::run(&self.plan, &self.access, self.output, &mut io::stdout().lock()) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Failure::Other(
                "no request succeeded: check the cluster and your credentials with `vaultdb status`".into(),
            )),
            Err(error) => Err(Failure::Other(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(args: &[&str]) -> Result<Plan, String> {
        let args = ["bench"].iter().chain(args);
        let parsed = BenchArgs::try_parse_from(args).map_err(|error| error.to_string())?;
        parsed.plan(&[]).map(|bench| bench.plan)
    }

    #[test]
    fn flags_reach_the_plan() {
        let plan = plan(&[
            "mixed",
            "--read-percent=90",
            "--endpoints=:1,h:2",
            "--connections=1,64",
            "--rate=500",
            "--duration=3s",
            "--warmup=0s",
            "--timeout=1s",
            "--keys=7",
            "--zipf=0.99",
            "--seed=9",
            "--value-size=1KiB",
            "--ack=leader",
            "--consistency=stale",
            "--prefill",
        ]);
        let expected = Plan {
            operation: Operation::Mixed { read_percent: 90 },
            endpoints: vec!["localhost:1".into(), "h:2".into()],
            connections: vec![1, 64],
            rate_per_s: Some(500),
            keys: KeySpace { count: 7, seed: 9, zipf_theta: Some(0.99) },
            value_bytes: 1024,
            duration: Duration::from_secs(3),
            warmup: Duration::ZERO,
            request_timeout: Duration::from_secs(1),
            ack: Ack::Leader,
            consistency: Some(Consistency::Stale),
            prefill: true,
            verify: false,
        };
        assert_eq!(plan, Ok(expected));
    }

    #[test]
    fn defaults_are_a_closed_loop_of_puts() {
        let plan = plan(&[]).expect("the defaults are valid");
        assert_eq!((plan.operation, plan.rate_per_s), (Operation::Put, None));
        assert_eq!((plan.connections, plan.value_bytes), (vec![1, 64, 256], 100));
        assert_eq!(plan.endpoints, ["localhost:11000"]);
        assert!(matches!(super::tests::plan(&["get", "--verify"]), Ok(Plan { verify: true, .. })));
        assert!(matches!(
            super::tests::plan(&["batch"]),
            Ok(Plan { operation: Operation::Batch { pairs: 100 }, .. })
        ));
    }

    #[test]
    fn mistakes_name_the_flag() {
        for (args, named) in [
            (&["--pairs=0", "batch"][..], "--pairs"),
            (&["--consistency=strong"], "--consistency"),
            (&["--connections="], "--connections"),
            (&["--endpoints=h"], "--endpoints"),
            (&["--verify", "mixed"], "--verify"),
            (&["erase"], "erase"),
            (&["--value-size=1meg"], "--value-size"),
            (&["--value-size=9999GiB"], "--value-size"),
        ] {
            let refused = plan(args).expect_err("must be refused");
            assert!(refused.contains(named), "{named}: {refused}");
        }
    }
}
