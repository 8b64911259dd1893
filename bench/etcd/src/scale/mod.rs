//! The steady load of a Kubernetes cluster: an open loop of conditional writes, while each API server watches everything.
//!
//! 1. `kinds` has the numbers of the objects, and `objects` encodes them. `create` writes each of them once.
//! 2. `writes` updates them, and compacts the history. `watches` checks each event against the one before it.
//! 3. `list` reads all of them once, beside the writes.
//! 4. `windows` keeps the latencies of each 20 seconds.

mod create;
mod kinds;
mod list;
mod objects;
mod watches;
mod windows;
mod writes;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use etcd_client::Client;
use serde_json::{json, Value};
use tokio::task::spawn_local;
use vaultdb_bench::{cpu_time, Plan};
use vaultdb_kv::units::parse_duration;

use self::create::Stored;
use self::objects::Objects;
use self::windows::Windows;
use crate::connection::connect;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// scale: the number of Kubernetes nodes
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    nodes: usize,
    /// scale: keeps the revisions of the objects. If the file is missing, they are only created
    #[arg(long, value_name = "FILE")]
    revisions: Option<PathBuf>,
    /// scale: the interval of compactions
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    compact_every: Duration,
    /// scale: list everything after this time
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    list_at: Option<Duration>,
}

struct Run {
    began: Instant,
    objects: Objects,
    /// Each endpoint has one client. After an error, an API server goes on to the next.
    clients: Vec<Client>,
    stored: RefCell<Stored>,
    /// The latest revision that a write has got.
    revision: Cell<i64>,
    windows: RefCell<Windows>,
    /// The first wrong event or ended watch.
    fault: RefCell<Option<String>>,
}

pub async fn measure(plan: &Plan, options: &Options) -> Result<Value, String> {
    let objects = Objects::new(options.nodes);
    let mut clients = Vec::new();
    for endpoint in &plan.endpoints {
        clients.push(connect(plan, endpoint).await?);
    }
    let stored = match &options.revisions {
        Some(file) if file.exists() => Stored::read(file)?,
        Some(file) => {
            let (stored, bytes) = create::create(&objects, &clients).await?;
            stored.write(file)?;
            return Ok(json!({ "successes": stored.revisions.concat().len(), "value_bytes": bytes }));
        }
        None => create::create(&objects, &clients).await?.0,
    };
    let revision = stored.revisions.iter().flatten().copied().max().unwrap_or(0);
    let run = Rc::new(Run {
        began: Instant::now(),
        objects,
        clients,
        stored: stored.into(),
        revision: revision.into(),
        windows: RefCell::default(),
        fault: RefCell::default(),
    });
    let cpu_before = cpu_time();
    let watches = watches::begin(&run, plan).await?;
    spawn_local(writes::compact(run.clone(), options.compact_every));
    // The list has a thread of its own, so that decoding its pages delays no write in this process.
    let (listing, nodes) = (plan.clone(), options.nodes);
    let list =
        options.list_at.map(|at| tokio::task::spawn_blocking(move || list::measure(&listing, nodes, at)));
    writes::keep_writing(&run, plan).await?;
    watches::wait_for_all_events(&run, &watches).await;
    let mut report = run.windows.borrow().report();
    report["fault"] = json!(run.fault.take());
    report["client_cpu_s"] = json!(cpu_time().saturating_sub(cpu_before).as_secs_f64());
    if let Some(list) = list {
        report["list"] = list.await.map_err(|error| error.to_string())?;
    }
    Ok(report)
}
