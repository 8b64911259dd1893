//! Keeps the IP addresses of the other members in `<data-dir>/addresses.json`, so that a node starts without its name server.
//!
//! The file is only a hint, and exists only in clusters whose members have host names.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vaultdb_client::resolver;
use vaultdb_kv::NodeId;
use vaultdb_storage::VersionedFile;

use crate::context::Context;
use crate::transport::message::{Request, Response};
use crate::transport::tcp::{needs_name_server, split_address};

const FILE: VersionedFile = VersionedFile { name: "addresses.json", format: 1 };
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const ANSWER_MS_MAX: u64 = 500;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownAddresses {
    /// The last answers of the name server.
    names: BTreeMap<String, Vec<IpAddr>>,
    /// What the members told about themselves, here or to another member.
    members: BTreeMap<NodeId, IpAddr>,
}

impl KnownAddresses {
    /// Takes over what the file has, unless it is damaged.
    pub fn restore(context: &Context, data_dir: &Path) -> Self {
        let saved: Self = FILE.load(data_dir).ok().flatten().unwrap_or_default();
        saved.names.iter().for_each(|(host, ips)| resolver::restore(host, ips));
        saved.members.iter().for_each(|(id, ip)| context.peers.record_ip(*id, *ip));
        saved
    }

    fn current(context: &Context) -> Self {
        let mut known = Self::default();
        for (id, node) in context.membership().nodes().filter(|(id, _)| **id != context.me.id) {
            let hosts = [&node.addr.raft, &node.addr.http].into_iter().filter_map(|addr| split_address(addr));
            for (host, _) in hosts.filter(|(host, _)| needs_name_server(host)) {
                let mut ips = resolver::known(host);
                // Name servers rotate their answers, which is no reason to write.
                ips.sort_unstable();
                known.names.insert(host.to_owned(), ips);
                known.members.extend(context.peers.ip(*id).map(|ip| (*id, ip)));
            }
        }
        known
    }

    /// Writes the file after each change. Runs for as long as consensus does.
    pub async fn keep(mut self, context: Arc<Context>, data_dir: PathBuf) {
        loop {
            context.tick(CHECK_INTERVAL).await;
            ask_for_missing_ips(&context).await;
            let current = Self::current(&context);
            if current == self {
                continue;
            }
            // After a failure it is written again with the next change.
            self = current.clone();
            let dir = data_dir.clone();
            match tokio::task::spawn_blocking(move || FILE.save(&dir, &current)).await {
                Ok(Ok(())) => {}
                Ok(Err(e)) => log::warn!("cannot write {}: {e}", FILE.name),
                Err(e) => log::warn!("cannot write {}: {e}", FILE.name),
            }
        }
    }
}

/// Two members that start together may not find each other's names for as long as a name server caches their absence. Neither can
/// then tell the other its address, but both have told it to the rest.
async fn ask_for_missing_ips(context: &Context) {
    let (membership, peers) = (context.membership(), &context.peers);
    let others: Vec<_> = membership.nodes().filter(|(id, _)| **id != context.me.id).collect();
    for (id, node) in &others {
        let Some((host, _)) = split_address(&node.addr.raft) else { continue };
        if !needs_name_server(host) || !resolver::known(host).is_empty() || peers.ip(**id).is_some() {
            continue;
        }
        for (asked, _) in others.iter().filter(|(other, _)| peers.is_reachable(**other)) {
            let answer = context.call_peer(**asked, Request::GetIp(**id), ANSWER_MS_MAX).await;
            // What the member has told this node meanwhile is newer.
            if let (Some(Response::Ip(Some(ip))), None) = (answer, peers.ip(**id)) {
                peers.record_ip(**id, ip);
                break;
            }
        }
    }
}
