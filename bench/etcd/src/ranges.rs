//! Times single requests on a prefix with many keys, or with many deleted ones.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use etcd_client::{Client, DeleteOptions, Error, GetOptions, LockOptions, TxnOp};
use serde_json::{json, Value};
use vaultdb_bench::{Plan, Report, Stats};

use crate::connection::{connect, open_window, write};

/// Outside of every prefix that the suites use.
const OTHER_KEY: &str = "~other";
const LOCK_TTL_S: i64 = 600;

#[derive(Debug, Clone, Copy)]
pub enum Query {
    Count { revision: i64 },
    Page { revision: i64, limit: i64 },
    Lock,
}

/// The report also has the `count` of the last answer.
pub async fn repeat(plan: &Plan, prefix: &str, query: Query, repeats: usize) -> Result<Value, String> {
    let (mut client, window) = (open(plan).await?, open_window());
    let (mut stats, mut count) = (Stats::new(window), 0);
    for _ in 0..repeats {
        count = ask(&mut client, prefix, query, &mut stats).await.map_err(|error| error.to_string())?;
    }
    let mut report = report(plan, &stats, window.begin);
    report["count"] = json!(count);
    Ok(report)
}

/// The latencies are those of the other writer. The report also has `delete_s`, and the `count` of deleted keys.
pub async fn delete(plan: &Plan, prefix: &str) -> Result<Value, String> {
    let (mut deleter, mut writer) = (open(plan).await?, open(plan).await?.kv_client());
    let (window, prefix) = (open_window(), prefix.to_owned());
    let deletion = tokio::task::spawn_local(async move {
        let answer = deleter.delete(prefix, Some(DeleteOptions::new().with_prefix())).await;
        answer.map(|answer| (answer.deleted(), window.begin.elapsed()))
    });
    let stats = RefCell::new(Stats::new(window));
    // A store may answer the delete first and do its work afterwards.
    let mut end = window.end;
    while Instant::now() < end {
        write(&mut writer, || vec![TxnOp::put(OTHER_KEY, "v", None)], &stats).await?;
        if deletion.is_finished() {
            end = end.min(Instant::now() + plan.duration);
        }
    }
    let answer = deletion.await.map_err(|error| error.to_string())?;
    let (count, taken) = answer.map_err(|error| format!("delete: {error}"))?;
    let mut report = report(plan, &stats.borrow(), window.begin);
    report["count"] = json!(count);
    report["delete_s"] = json!(taken.as_secs_f64());
    Ok(report)
}

/// A client connects with its first request, which must not be a timed one.
async fn open(plan: &Plan) -> Result<Client, String> {
    let mut client = connect(plan, &plan.endpoints[0]).await?;
    client.get(OTHER_KEY, None).await.map_err(|error| error.to_string())?;
    Ok(client)
}

async fn ask(client: &mut Client, prefix: &str, query: Query, stats: &mut Stats) -> Result<i64, Error> {
    let options = match query {
        Query::Count { revision } => GetOptions::new().with_revision(revision).with_count_only(),
        Query::Page { revision, limit } => GetOptions::new().with_revision(revision).with_limit(limit),
        Query::Lock => {
            let lease = client.lease_grant(LOCK_TTL_S, None).await?.id();
            let started = Instant::now();
            client.lock(prefix.trim_end_matches('/'), Some(LockOptions::new().with_lease(lease))).await?;
            stats.add_success(started, Instant::now());
            return client.lease_revoke(lease).await.map(|_| 0);
        }
    };
    let started = Instant::now();
    let answer = client.get(prefix, Some(options.with_prefix())).await?;
    stats.add_success(started, Instant::now());
    Ok(answer.count())
}

fn report(plan: &Plan, stats: &Stats, begin: Instant) -> Value {
    json!(Report::new(&Plan { duration: begin.elapsed(), ..plan.clone() }, 1, stats, 0, Duration::ZERO))
}
