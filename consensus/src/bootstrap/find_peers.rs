//! A member compares the peers of its command with its cluster. It finds members that have moved, and peers of another cluster.
//!
//! The answers are hints for dialling: the Raft port verifies who answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;
use vaultdb_client::{Client, Status};
use vaultdb_kv::member::{check_address, is_loopback};
use vaultdb_kv::{unix_ms, MemberAddr};

use crate::api::Claim;
use crate::context::Context;
use crate::transport::tcp::split_address;
use crate::{Consensus, NodeMode};

/// Time between two rounds over the addresses, and between two checks whether one is needed.
const INTERVAL: Duration = Duration::from_millis(500);
/// The status comes from memory.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long after the start a silent peer is asked for its cluster. One that starts later asks this node.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) async fn find_peers(consensus: Consensus, client: Client, addresses: Vec<String>) {
    let (running, started) = (&consensus.running, Instant::now());
    let context = &running.context;
    let mut doubtful = addresses.clone();
    while context.is_running() {
        let is_searching = running.addresses.is_searching() && context.mode == NodeMode::Native;
        let asked = if is_searching { addresses.clone() } else { doubtful };
        let answers = join_all(asked.iter().map(|address| cluster_at(context, &client, address))).await;
        let stays_doubtful = |(address, answer): (String, Option<String>)| {
            answer
                .map_or(started.elapsed() < SILENCE_MAX, |id| id != context.me.cluster_id)
                .then_some(address)
        };
        doubtful = asked.into_iter().zip(answers).filter_map(stays_doubtful).collect();
        sleep(INTERVAL).await;
    }
}

/// `None` if no member of any cluster answers there.
async fn cluster_at(context: &Context, client: &Client, address: &str) -> Option<String> {
    let (raft_addr, cluster_id) = match context.mode {
        NodeMode::Etcd => (address.to_owned(), context.connections.cluster_at(address).await?),
        NodeMode::Native => {
            let Status { node, cluster } = client.status(address).await.ok()?;
            let (id, addr) = (node.id?, MemberAddr { raft: node.raddr, http: node.haddr });
            check_address(&addr.raft).and(check_address(&addr.http)).ok()?;
            if cluster.id == context.me.cluster_id && id != context.me.id {
                let since_ms = unix_ms().saturating_sub(node.uptime_ms);
                context.peers.add_claim(Claim { id, addr: addr.clone(), since_ms }, None);
            }
            (addr.raft, cluster.id)
        }
    };
    if cluster_id != context.me.cluster_id {
        context.peers.record_other_cluster(&raft_addr, &cluster_id);
    }
    Some(cluster_id)
}

/// For a node whose command names no peers. No founding wait covers a cluster that is down, or a name server that is outdated.
pub(super) async fn warn_of_missing_peers(context: Arc<Context>) {
    let host = |address: &str| split_address(address).map(|(host, _)| host.to_owned());
    let is_elsewhere = |address: &str| !is_loopback(address) && host(address) != host(&context.me.addr.raft);
    loop {
        let membership = context.membership();
        let votes = membership.voter_ids().any(|id| id == context.me.id);
        if votes && membership.nodes().any(|(_, node)| is_elsewhere(&node.addr.raft)) {
            return log::warn!(
                "this node's command names no peers, so it may bootstrap a second cluster if it loses its disk: add {}",
                context.mode.how_to_name_peers()
            );
        }
        context.tick(INTERVAL).await;
    }
}
