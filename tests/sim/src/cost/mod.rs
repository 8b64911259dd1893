//! Measures what operations cost five nodes without faults. The nodes have their real ports, logs and RocksDB. Since the machine is
//! simulated, the counts repeat however busy the real one is. `bench/suites/cost.py` compares them with their budgets.

mod clients;
mod node;

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use self::clients::{Grpc, Http};
use self::node::{etcd_address, http_address, NODES};
use crate::machine::{self, meter};

/// The first node founds the cluster, and leads it.
const LEADER: u16 = 0;
/// In this time a cluster forms. After a load, every node writes its buffer to RocksDB within it.
const SETTLE_TIME: Duration = Duration::from_millis(1_100);
const KEYS: usize = 1_000;
const CLIENTS: usize = 64;
const ROUNDS: usize = 40;
const UPDATES: usize = 12;
const WATCH_STREAMS: usize = 200;

/// Prints one line for each count: the operation, the name of the count, its total, and the number of operations.
pub async fn run(directory: &Path) {
    for node in 0..NODES {
        let directory = directory.join(node.to_string());
        machine::run_in(machine::create_process(0), move || node::run(node, &directory));
    }
    sleep(SETTLE_TIME).await;
    over_http().await;
    over_grpc().await;
    measure("idle second", 4, sleep(Duration::from_secs(4) - SETTLE_TIME)).await;
}

async fn over_http() {
    let mut clients = join_all((0..CLIENTS).map(|_| Http::connect(http_address(LEADER)))).await;
    put_together(&mut clients, KEYS).await;
    sleep(SETTLE_TIME).await;
    measure("lone write", KEYS, put_together(&mut clients[..1], KEYS)).await;
    measure("batched write", ROUNDS * CLIENTS, put_together(&mut clients, ROUNDS * CLIENTS)).await;
    let reads = async {
        for key in 0..KEYS {
            clients[0].get(key).await;
        }
    };
    measure("read", KEYS, reads).await;
}

async fn put_together(clients: &mut [Http], count: usize) {
    let step = clients.len();
    let puts = clients.iter_mut().enumerate().map(async |(first, client)| {
        for number in (first..count).step_by(step) {
            client.put(number % KEYS).await;
        }
    });
    join_all(puts).await;
}

/// Every node has clients. Otherwise the counts would depend on which followers the leader has chosen for its quorum.
async fn over_grpc() {
    let nodes = join_all((0..NODES).map(|node| Grpc::connect(etcd_address(node)))).await;
    let streams = nodes.iter().cycle().take(WATCH_STREAMS);
    let mut watches = join_all(streams.map(|node| node.watch("events/", false))).await;
    let events = async {
        for _ in 0..ROUNDS {
            nodes[usize::from(LEADER)].put("events/a").await;
            join_all(watches.iter_mut().map(|watch| watch.receive(1))).await;
        }
    };
    measure("event", ROUNDS * WATCH_STREAMS, events).await;
    drop(watches);

    // As with API servers, each update is conditional, and a watch on each node gets the previous value.
    let mut watches = join_all(nodes.iter().map(|node| node.watch("objects/", true))).await;
    let writers = (0..CLIENTS).zip(nodes.iter().cycle()).map(async |(number, node)| {
        let mut revision = 0;
        for _ in 0..UPDATES {
            revision = node.update(&format!("objects/{number}"), revision).await;
        }
    });
    let objects = async {
        let received = watches.iter_mut().map(|watch| watch.receive(CLIENTS * UPDATES));
        tokio::join!(join_all(writers), join_all(received));
    };
    measure("Kubernetes write", CLIENTS * UPDATES, objects).await;
}

/// The counts include the work that `load` leaves behind.
async fn measure(operation: &str, count: usize, load: impl Future<Output = ()>) {
    let settled = async {
        load.await;
        sleep(SETTLE_TIME).await;
    };
    for (name, total) in meter::measure(operation, settled).await {
        println!("{operation},{name},{total},{count}");
    }
}
