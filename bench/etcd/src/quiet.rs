//! A client with little to do: every 20 ms it writes its key and reads it, on each node in turn. It also watches that key on all of them.

use std::time::{Duration, Instant};

use etcd_client::Error;
use serde_json::{json, Value};
use tokio::time::{interval, MissedTickBehavior};
use vaultdb_bench::{Plan, Report, Stats, Window};

use crate::connection::{connect_all, error_name};
use crate::watchers;

const KEY: &str = "quiet";
const PERIOD: Duration = Duration::from_millis(20);

/// Reports the puts, and within that the `gets` and the `events`.
pub async fn measure(plan: &Plan) -> Result<Value, String> {
    let mut clients = connect_all(plan, 1).await?;
    clients[0].put(KEY, "v", None).await.map_err(|error| error.to_string())?;
    let streams = watchers::open(plan, KEY).await?;
    let begin = Instant::now() + plan.warmup;
    let window = Window { begin, end: begin + plan.duration };
    let deliveries = watchers::follow(streams, window);
    let (mut puts, mut gets, mut turns) = (Stats::new(window), Stats::new(window), interval(PERIOD));
    turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while turns.tick().await.into_std() < window.end {
        clients.rotate_left(1);
        let started = Instant::now();
        if let Some(put) = count(&mut puts, started, clients[0].put(KEY, "v", None).await) {
            deliveries.borrow_mut().add_answer(put.header().map_or(0, |header| header.revision()), started);
        }
        count(&mut gets, Instant::now(), clients[0].get(KEY, None).await);
    }
    let deliveries = deliveries.borrow();
    let report = |stats: &Stats| json!(Report::new(plan, 1, stats, 0, Duration::ZERO));
    let mut all = report(&puts);
    (all["gets"], all["events"]) = (report(&gets), report(&deliveries.stats));
    all["watch_failure"] = json!(deliveries.failure);
    Ok(all)
}

fn count<T>(stats: &mut Stats, started: Instant, outcome: Result<T, Error>) -> Option<T> {
    match &outcome {
        Ok(_) => stats.add_success(started, Instant::now()),
        Err(error) => stats.add_error(started, Instant::now(), &error_name(error)),
    }
    outcome.ok()
}
