//! Deterministic simulation of whole VaultDB clusters. See docs/internals/testing.md.
//!
//! Each run checks these rules:
//! - Raft: a term has one leader, and no node changes its vote. Logs match, and a committed entry never changes.
//! - Replicas: no uncommitted entry is applied, and state hashes agree.
//! - Keys: writes, `linearizable` reads and `lease` reads are linearizable. `max_staleness`, `min_revision` and conditions hold.
//! - Outcomes: a refused write never takes effect, and an idempotent one at most once.
//! - Transactions: each revision and response agrees with a model that shares no logic with the nodes.
//! - History: a read of the past gives that revision's state, and is refused only after its compaction.
//! - Watches: every event arrives once, in order and in whole revisions, also after a change of node.
//! - Leases: no lease ends early, or while its client sends keepalives to a majority. Its keys are deleted with it, and no others. A lease
//!   that a write has created ends with its last key, unless it was renewed.
//! - Locks: the oldest key holds the lock, fencing tokens rise, and a request that gives up leaves the queue.
//! - Times: once all clocks are right, a read at a later time gets the correct revision to within a second, or is refused.
//! - Sites: the cluster survives the loss of each zone, and leadership returns without flapping.
//! - Disk space: a brief shortage costs no history and no snapshot. Deletes still work while nodes are short of space, and every node
//!   resumes by itself.
//! - Recovery: within 90 seconds after the faults, all nodes are voters with the same state and serve every key.

#[cfg(not(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu")))]
compile_error!("the simulator needs Linux on x86-64 with glibc");

mod actors;
mod bugs;
mod checked_log;
mod clients;
mod cluster;
mod commits;
mod cost;
mod damage;
mod events;
mod faults;
mod history;
mod inject;
mod invariants;
mod machine;
mod network;
mod node;
mod plan;
mod random;
mod run;
mod scenario;
mod search;
mod services;
mod space_trials;
mod trials;
mod volume;
mod wall_clocks;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};

use crate::plan::{Overrides, Plan};
use crate::scenario::Scenario;
use crate::search::Run;

#[derive(Parser)]
#[command(name = "sim", about = "Simulates VaultDB clusters. The same seed always gives the same run")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one seed. Exits with 1 after a violation.
    Run {
        #[command(flatten)]
        run: Run,
        /// Prints every event; twice: also the warnings of the nodes.
        #[arg(short, long, action = clap::ArgAction::Count)]
        verbose: u8,
    },
    /// Runs many seeds and lists violations. Exits with 1 if there are any.
    Search(SearchArguments),
    /// Plants known bugs and prints how many seeds it takes to find each. Exits with 1 if one is not found.
    Bugs {
        /// Maximum number of runs for each.
        #[arg(long, default_value_t = 200)]
        count: u64,
        /// Number of concurrent runs.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Only this one.
        #[arg(long)]
        bug: Option<String>,
    },
    /// Finds the smallest run with the same violation and prints its end.
    Shrink(Run),
    /// Counts what operations cost five nodes. `make bench NAME=cost` runs this under callgrind.
    Cost {
        /// An empty directory for their data.
        directory: PathBuf,
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

#[derive(Args)]
struct SearchArguments {
    /// Scenarios to use in turn [default: all].
    scenarios: Vec<String>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of runs.
    #[arg(long)]
    count: Option<u64>,
    /// Duration in seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of concurrent runs.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Runs each seed twice, which must have the same events.
    #[arg(long)]
    twice: bool,
    /// Stops after this many violations.
    #[arg(long, default_value_t = 10)]
    findings: usize,
    /// As for `run`.
    #[arg(long)]
    bug: Option<String>,
}

fn main() {
    let command = Arguments::parse().command;
    // Starting again would leave valgrind, which has fixed addresses anyway.
    if !matches!(command, Command::Cost { .. })
        && let Err(error) = machine::addresses::fix_addresses()
    {
        eprintln!("sim: cannot turn address space randomization off: {error}; a few seeds may not repeat");
    }
    let result = match command {
        Command::Cost { directory, seed } => count_costs(&directory, seed),
        Command::Run { run, verbose } => run_seed(run, verbose),
        Command::Search(arguments) => search_seeds(arguments),
        Command::Bugs { count, jobs, bug } => bugs::find_all(count, jobs, bug.as_deref()),
        Command::Shrink(run) => search::shrink(run),
    };
    if let Err(reason) = result {
        eprintln!("sim: {reason}");
        std::process::exit(2);
    }
}

fn search_seeds(arguments: SearchArguments) -> Result<(), String> {
    let SearchArguments { scenarios, seed, count, seconds, jobs, twice, findings, bug } = arguments;
    let scenarios =
        if scenarios.is_empty() { scenario::names().map(str::to_owned).collect() } else { scenarios };
    for name in &scenarios {
        Scenario::find(name)?;
    }
    if count.is_none() && seconds.is_none() {
        return Err("use --count or --seconds".into());
    }
    let seeds = seed..count.map_or(u64::MAX, |count| seed.saturating_add(count));
    let runs = seeds.zip(scenarios.iter().cycle()).map(|(seed, scenario)| Run {
        scenario: scenario.clone(),
        seed,
        overrides: Overrides::default(),
        bug: bug.clone(),
    });
    let runs = runs.flat_map(|run| std::iter::repeat_n(run, if twice { 2 } else { 1 }));
    let end = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let found = search::search(runs, jobs, end, findings).map_err(|e| e.to_string())?;
    let hours = found.simulated.as_secs_f64() / 3_600.0;
    println!(
        "{} runs from seed {seed}, {hours:.1} simulated hours, {} violations",
        found.runs,
        found.violations.len()
    );
    for (kind, count) in search::count_kinds(&found.violations) {
        println!("  {count} x {kind}");
    }
    if !found.violations.is_empty() {
        std::process::exit(events::VIOLATION);
    }
    Ok(())
}

fn run_seed(run: Run, verbose: u8) -> Result<(), String> {
    let Run { scenario, seed, overrides, bug } = run;
    let scenario = Scenario::find(&scenario)?;
    if let Some(bug) = bug {
        // Must precede the first use of a failpoint.
        machine::set_variable("VAULT_FAILPOINT", &format!("{bug}:0"));
    }
    events::record_logs();
    if verbose > 0 {
        events::print(verbose > 1);
    }
    events::check_panics();
    let plan = Plan::new(&scenario, seed, &overrides);
    // In two of three seeds, reading the clock may also switch threads.
    machine::start(seed, [0, 20, 200][(seed % 3) as usize]);
    block_on(run::run(&scenario, seed, plan))?;
    println!(
        "seed {seed}: {:.1} s simulated, event hash {:016x}",
        machine::now_ns() as f64 / 1e9,
        machine::event_hash()
    );
    machine::exit(0);
}

fn count_costs(directory: &Path, seed: u64) -> Result<(), String> {
    events::check_panics();
    vaultdb_consensus::forward_library_logs();
    machine::start(seed, 0);
    block_on(cost::run(directory))?;
    machine::exit(0);
}

fn block_on(work: impl Future<Output = ()>) -> Result<(), String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())?;
    tokio::task::LocalSet::new().block_on(&runtime, work);
    Ok(())
}
