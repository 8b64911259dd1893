//! Connects to the nodes, names their errors, and repeats writes that must succeed.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions, Error, KvClient, Txn, TxnOp};
use vaultdb_bench::{Plan, Stats, Window};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// After a failed request.
pub const PAUSE: Duration = Duration::from_millis(10);
const RETRY_TIME_MAX: Duration = Duration::from_secs(120);
const RUN_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

pub async fn connect(plan: &Plan, endpoint: &str) -> Result<Client, String> {
    let options =
        ConnectOptions::new().with_connect_timeout(CONNECT_TIMEOUT).with_timeout(plan.request_timeout);
    Client::connect([endpoint], Some(options)).await.map_err(|error| format!("{endpoint}: {error}"))
}

/// At least `channels` connections, the same number to each endpoint. Neighbours have different endpoints.
pub async fn connect_all(plan: &Plan, channels: usize) -> Result<Vec<KvClient>, String> {
    let mut clients = Vec::new();
    for endpoint in plan.endpoints.iter().cycle().take(channels.max(1).next_multiple_of(plan.endpoints.len()))
    {
        clients.push(connect(plan, endpoint).await?.kv_client());
    }
    Ok(clients)
}

/// For a run that ends when its work is done.
pub fn open_window() -> Window {
    let begin = Instant::now();
    Window { begin, end: begin + RUN_TIME_MAX }
}

/// Sends one transaction until it succeeds, and returns its revision. The latency includes all attempts.
pub async fn write(
    client: &mut KvClient,
    mut puts: impl FnMut() -> Vec<TxnOp>,
    stats: &RefCell<Stats>,
) -> Result<i64, String> {
    let started = Instant::now();
    loop {
        match client.txn(Txn::new().and_then(puts())).await {
            Ok(answer) => {
                stats.borrow_mut().add_success(started, Instant::now());
                return Ok(answer.header().map_or(0, |header| header.revision()));
            }
            Err(error) if started.elapsed() > RETRY_TIME_MAX => {
                return Err(format!("a write failed for {RETRY_TIME_MAX:?}: {error}"));
            }
            Err(error) => stats.borrow_mut().add_error(started, Instant::now(), &error_name(&error)),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

pub fn error_name(error: &Error) -> String {
    match error {
        Error::GRpcStatus(status) => format!("grpc_{:?}", status.code()).to_lowercase(),
        _ => "transport".to_owned(),
    }
}
