//! Loads etcd in the same way as `vaultdb bench` loads VaultDB, so that the results are comparable: a closed loop of puts,
//! batches or reads on one thread, over gRPC. Statistics and output are those of vaultdb-bench.

mod grpc;
mod list;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use tokio::task::LocalSet;
use vaultdb_bench::{KeySpace, Operation, Plan};
use vaultdb_kv::units::{parse_duration, parse_size};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OperationName {
    Put,
    /// A transaction of --pairs puts
    Batch,
    /// A read of a value from --prefill; any other value is the error wrong_value
    Get,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Level {
    Linearizable,
    Serializable,
}

/// Loads one etcd node and prints what was measured as JSON.
#[derive(Debug, Parser)]
struct Args {
    #[arg(value_enum, default_value = "put")]
    operation: OperationName,
    /// Client address of the node
    #[arg(long, value_name = "HOST:PORT", default_value = "localhost:2379")]
    endpoint: String,
    /// Clients, each of which sends its next request after the last response
    #[arg(long, value_name = "N", default_value_t = 64)]
    connections: usize,
    /// HTTP/2 connections that the clients share
    #[arg(long, value_name = "N", default_value_t = 8)]
    channels: usize,
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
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
    /// Instead of a load, list the keys with this prefix once and print their number
    #[arg(long, value_name = "PREFIX")]
    list: Option<String>,
    /// Keys in each answer of a list; 0 is all
    #[arg(long, value_name = "N", default_value_t = 0)]
    page: i64,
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
    if let Some(prefix) = &args.list {
        let count = runtime.block_on(list::list(&args.endpoint, prefix, args.page));
        println!("{}", count.map_err(|error| error.to_string())?);
        return Ok(true);
    }
    let plan = Plan {
        operation: match args.operation {
            OperationName::Put => Operation::Put,
            OperationName::Batch => Operation::Batch { pairs: args.pairs },
            OperationName::Get => Operation::Get,
        },
        endpoints: vec![args.endpoint.clone()],
        connections: vec![args.connections],
        keys: KeySpace { count: args.keys, seed: args.seed, zipf_theta: None },
        value_bytes: usize::try_from(args.value_size).unwrap_or(usize::MAX),
        duration: args.duration,
        warmup: args.warmup,
        prefill: args.prefill,
        ..Plan::default()
    };
    plan.check()?;
    let serializable = args.consistency == Level::Serializable;
    let load = grpc::measure(&plan, args.connections, args.channels, serializable);
    let report = LocalSet::new().block_on(&runtime, load)?;
    let succeeded = report.successes > 0;
    println!("{}", vaultdb_bench::json(&[report]));
    Ok(succeeded)
}
