//! Loads the etcd API of etcd or VaultDB over gRPC, on one thread. Puts, batches and reads are the loads of
//! `vaultdb bench`, so that the results are comparable. Statistics and output are those of vaultdb-bench.

mod connection;
mod crowd;
mod fill;
mod grpc;
mod quiet;
mod ranges;
mod scale;
mod watchers;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde_json::{json, Value};
use tokio::task::LocalSet;
use vaultdb_bench::{KeySpace, Operation, Plan};
use vaultdb_kv::units::{parse_duration, parse_size};

use crate::fill::Fill;
use crate::grpc::Clients;
use crate::ranges::Query;

const DURATION: Duration = Duration::from_secs(10);
/// For the operations on a prefix, which may have millions of keys.
const PREFIX_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OperationName {
    Put,
    /// A transaction of --pairs puts
    Batch,
    /// A read of a value from --prefill; any other value is the error wrong_value
    Get,
    /// The load of a Kubernetes cluster of --nodes, with an API server on each endpoint
    Scale,
    /// Write --keys keys with random values under --prefix, each once, --pairs in a transaction
    Fill,
    /// Count the keys under --prefix, --repeats times
    Count,
    /// Read the first --page keys under --prefix and their count, --repeats times
    Page,
    /// Take the lock whose keys are under --prefix, --repeats times
    Lock,
    /// Delete --prefix. The latencies are those of another client, which writes until --duration after that
    Delete,
    /// The load of --kind
    Crowd,
    /// A put and a get every 20 ms, with a watch
    Quiet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Level {
    Linearizable,
    Serializable,
}

/// Loads the etcd API and prints what was measured as JSON.
#[derive(Debug, Parser)]
struct Args {
    #[arg(value_enum, default_value = "put")]
    operation: OperationName,
    /// Client addresses of the nodes, separated by commas
    #[arg(long, value_name = "HOST:PORT", default_value = "localhost:2379", value_delimiter = ',')]
    endpoint: Vec<String>,
    /// Clients, each of which sends its next request after the last response
    #[arg(long, value_name = "N", default_value_t = 64)]
    connections: usize,
    /// HTTP/2 connections that the clients share, rounded up to the same number for each endpoint
    #[arg(long, value_name = "N", default_value_t = 8)]
    channels: usize,
    /// [default: 10s; fill: until all keys are written]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Duration>,
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    warmup: Duration,
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    keys: u64,
    #[arg(long, value_name = "SIZE", default_value = "100", value_parser = parse_size)]
    value_size: u64,
    #[arg(long, value_name = "N", default_value_t = 100)]
    pairs: usize,
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Consistency of reads
    #[arg(long, value_enum, default_value = "linearizable")]
    consistency: Level,
    /// Write every key first
    #[arg(long)]
    prefill: bool,
    /// Keys in each answer of page; 0 is all
    #[arg(long, value_name = "N", default_value_t = 0)]
    page: i64,
    /// put, batch, get: also report the requests to this endpoint as "leader", and the others as "followers"
    #[arg(long, value_name = "HOST:PORT")]
    leader: Option<String>,
    /// get: this many further clients write other keys in a closed loop. They are reported as "writers"
    #[arg(long, value_name = "N", default_value_t = 0)]
    writers: usize,
    /// put, batch, get, scale: start this many requests per second, and measure latency from the planned start
    #[arg(long, value_name = "N")]
    rate: Option<u64>,
    #[command(flatten)]
    scale: scale::Options,
    #[arg(long, default_value = "keys/")]
    prefix: String,
    /// put, batch, fill, and --writers: the number of the first key
    #[arg(long, value_name = "N", default_value_t = 0)]
    first: u64,
    /// fill: sizes are uniform from --value-size to this one. A key always gets the same size
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    value_size_max: Option<u64>,
    /// fill: spread consecutive keys over the whole prefix
    #[arg(long)]
    scatter: bool,
    /// fill: values compress to about half
    #[arg(long)]
    compressible: bool,
    /// count, page: read at this revision; 0 is the current one
    #[arg(long, value_name = "N", default_value_t = 0)]
    revision: i64,
    #[arg(long, value_name = "N", default_value_t = 5)]
    repeats: usize,
    /// crowd: what each client does
    #[arg(long, value_enum, default_value = "puts")]
    kind: crowd::Kind,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            eprintln!("etcd-load: no request succeeded");
            ExitCode::FAILURE
        }
        Err(reason) => {
            eprintln!("etcd-load: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<bool, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("runtime: {error}"))?;
    let plan = Plan {
        operation: match args.operation {
            OperationName::Batch => Operation::Batch { pairs: args.pairs },
            OperationName::Get | OperationName::Count | OperationName::Page => Operation::Get,
            _ => Operation::Put,
        },
        endpoints: args.endpoint.clone(),
        rate_per_s: args.rate,
        connections: vec![args.connections],
        keys: KeySpace { count: args.keys, seed: args.seed, zipf_theta: None },
        value_bytes: usize::try_from(args.value_size).unwrap_or(usize::MAX),
        duration: args.duration.unwrap_or(DURATION),
        warmup: args.warmup,
        prefill: args.prefill,
        ..Plan::default()
    };
    plan.check()?;
    use OperationName::{Batch, Get, Put, Scale};
    if args.rate.is_some() && !matches!(args.operation, Put | Batch | Get | Scale) {
        return Err("--rate works only with put, batch, get and scale".to_owned());
    }
    let report = LocalSet::new().block_on(&runtime, measure(args, plan))?;
    println!("{:#}", json!({ "runs": [report] }));
    Ok(report["successes"] != 0)
}

async fn measure(args: &Args, plan: Plan) -> Result<Value, String> {
    let patient = Plan { request_timeout: PREFIX_REQUEST_TIMEOUT, ..plan.clone() };
    let repeat = |query| ranges::repeat(&patient, &args.prefix, query, args.repeats);
    match args.operation {
        OperationName::Put | OperationName::Batch | OperationName::Get => {
            let clients = Clients {
                count: args.connections,
                channels: args.channels,
                serializable: args.consistency == Level::Serializable,
                writers: args.writers,
                first_written: args.first,
                leader: args.leader.clone(),
            };
            grpc::measure(&plan, &clients).await
        }
        OperationName::Scale => scale::measure(&plan, &args.scale).await,
        OperationName::Fill => {
            let fill = Fill {
                prefix: args.prefix.clone(),
                numbers: args.first..args.first.saturating_add(args.keys),
                value_bytes: args.value_size..=args.value_size_max.unwrap_or(0).max(args.value_size),
                pairs: args.pairs.max(1),
                scatter: args.scatter,
                is_compressible: args.compressible,
                duration: args.duration,
            };
            fill::measure(&patient, args.channels, fill).await
        }
        OperationName::Count => repeat(Query::Count { revision: args.revision }).await,
        OperationName::Page => repeat(Query::Page { revision: args.revision, limit: args.page }).await,
        OperationName::Crowd => crowd::measure(&patient, args.kind, args.channels).await,
        OperationName::Quiet => quiet::measure(&patient).await,
        OperationName::Lock => repeat(Query::Lock).await,
        OperationName::Delete => ranges::delete(&patient, &args.prefix).await,
    }
}
