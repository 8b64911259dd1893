//! The load generator of `vaultdb bench`: closed or open loop over HTTP/1.1 on one thread, so that it takes little
//! processor time from the servers that it measures.

mod access;
mod connection;
mod event_loop;
mod keys;
mod plan;
mod prefill;
mod progress;
mod report;
mod request;
mod response;
mod stats;
mod values;

use std::io::{self, Write};

use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};

pub use access::Access;
pub use keys::{digits, key_name, KeySpace, Keys};
pub use plan::{Ack, Operation, Plan, PAIRS_MAX};
pub use report::{json, Report};
pub use stats::{cpu_time, Stats, Window};
pub use values::{value_text, Values};

/// Open files besides the connections: standard streams and epoll, with a reserve.
const OTHER_FILES: usize = 32;

/// How the results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Output {
    /// One line for each run.
    #[default]
    Table,
    /// `{"runs":[…]}` with a [`Report`] for each run.
    Json,
}

/// Why nothing could be measured.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("none of the endpoints can be reached: {0}")]
    Unreachable(String),
    #[error("cannot prefill the keys: {0}")]
    Prefill(String),
    #[error("{connections} connections need more open files than the limit of {limit}: see ulimit -n")]
    OpenFiles { connections: usize, limit: u64 },
    #[error("system error: {0}")]
    Io(#[from] io::Error),
}

/// Measures once for each number of connections in the plan and prints the results to `out`. Returns whether every
/// run had a successful request.
///
/// # Errors
/// [`BenchError`]. Failed requests are part of the results.
pub fn run(plan: &Plan, access: &Access, output: Output, out: &mut impl Write) -> Result<bool, BenchError> {
    allow_open_files(plan.connections.iter().copied().max().unwrap_or(0))?;
    let addresses = connection::resolve(&plan.endpoints).map_err(BenchError::Unreachable)?;
    if plan.prefill {
        prefill::write_all_keys(plan, access, &addresses).map_err(BenchError::Prefill)?;
    }
    let mut reports = Vec::with_capacity(plan.connections.len());
    let table = report::Table::new(plan);
    if output == Output::Table {
        write!(out, "{}", table.head())?;
    }
    for connections in &plan.connections {
        let report = event_loop::measure(plan, access, &addresses, *connections)?;
        if output == Output::Table {
            writeln!(out, "{}", table.line(&report))?;
        }
        reports.push(report);
    }
    if output == Output::Json {
        writeln!(out, "{}", json(&reports))?;
    }
    Ok(reports.iter().all(|report| report.successes > 0))
}

/// Raises this process's limit of open files if necessary.
fn allow_open_files(connections: usize) -> Result<(), BenchError> {
    let needed = (connections + OTHER_FILES) as u64;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    if let Some(limit) = limit.maximum.filter(|maximum| *maximum < needed) {
        return Err(BenchError::OpenFiles { connections, limit });
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(needed), ..limit })
        .map_err(|error| BenchError::Io(error.into()))
}
