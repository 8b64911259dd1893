//! Keeps what this node knows of the other members in its data directory, for its next start.
//!
//! | file | so that the node | exists |
//! |---|---|---|
//! | `members.json` | finds its cluster if its data is damaged | always |
//! | `addresses.json` | starts without its name server | if members have host names |
//! | `sites.json` | knows the sites of members that are down | if members have sites |
//!
//! The files are only hints. One that is lost or damaged is written again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vaultdb_client::resolver;
use vaultdb_kv::NodeId;
use vaultdb_storage::VersionedFile;

use crate::context::Context;
use crate::repair::known_members::{self, Members};
use crate::site::{Site, SiteClaim};
use crate::tasks::spawn_blocking;
use crate::transport::tcp::{needs_name_server, split_address};

const ADDRESSES: VersionedFile = VersionedFile { name: "addresses.json", format: 1 };
const SITES: VersionedFile = VersionedFile { name: "sites.json", format: 1 };
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct HintFiles {
    members: HintFile<Members>,
    addresses: HintFile<Addresses>,
    sites: HintFile<Sites>,
}

impl HintFiles {
    /// Enters the hints into the peer table. This must precede the first call of a peer, which knows better.
    pub fn load(context: &Context, data_dir: &Path) -> Self {
        let addresses = HintFile::load(data_dir, &ADDRESSES, Some(Addresses::default()));
        if let Some(saved) = &addresses.saved {
            saved.names.iter().for_each(|(host, ips)| resolver::restore(host, ips));
            saved.members.iter().for_each(|(id, ip)| context.peers.record_ip(*id, *ip));
        }
        let cluster_id = &context.me.cluster_id;
        let sites = HintFile::load(
            data_dir,
            &SITES,
            Some(Sites { cluster_id: cluster_id.clone(), members: Vec::new() }),
        );
        // The file may belong to the cluster from which this one was recovered.
        if let Some(saved) = sites.saved.as_ref().filter(|saved| saved.cluster_id == *cluster_id) {
            saved.members.iter().for_each(|claim| context.peers.add_site(claim.clone(), None));
        }
        Self { members: HintFile::load(data_dir, &known_members::FILE, None), addresses, sites }
    }

    /// Writes each file after a change. This needs a task of its own, because the disk may hang.
    pub async fn keep(mut self, context: Arc<Context>) {
        let mut roles = context.roles_changed.subscribe();
        let mut saved_membership = None;
        loop {
            let current = context.membership();
            let membership = *current.log_id();
            let is_member = current.get_node(&context.me.id).is_some();
            // A node that has just joined knows no members yet.
            if membership.is_some() {
                if saved_membership != membership && self.members.save(Members::current(&context)).await {
                    saved_membership = membership;
                }
                // A failure counts too, because a node with a full disk must still become ready.
                context.has_saved_members.fetch_or(is_member, Ordering::Relaxed);
                self.addresses.save(Addresses::current(&context)).await;
                self.sites.save(Sites::current(&context)).await;
            }
            tokio::select! {
                _ = roles.changed() => {}
                () = context.tick(CHECK_INTERVAL) => {}
            }
        }
    }
}

struct HintFile<T> {
    data_dir: PathBuf,
    file: &'static VersionedFile,
    /// What need not be written again. `None` if the file is damaged, or a write has failed.
    saved: Option<T>,
}

impl<T: Serialize + DeserializeOwned + PartialEq + Send + 'static> HintFile<T> {
    /// A missing file stands for the contents `if_missing`.
    fn load(data_dir: &Path, file: &'static VersionedFile, if_missing: Option<T>) -> Self {
        let saved = file.load(data_dir).ok().and_then(|loaded| loaded.or(if_missing));
        Self { data_dir: data_dir.to_owned(), file, saved }
    }

    /// Returns whether the file has the contents now.
    async fn save(&mut self, contents: T) -> bool {
        if self.saved.as_ref() == Some(&contents) {
            return true;
        }
        let data_dir = self.data_dir.clone();
        let file = self.file;
        let write = move || file.save(&data_dir, &contents).map(|()| contents);
        // The task fails only if the runtime is shutting down.
        let Ok(written) = spawn_blocking(write).await else { return false };
        if let Err(e) = &written {
            log::warn!("cannot write {}: {e}", file.name);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.saved = written.ok();
        self.saved.is_some()
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Addresses {
    /// The last responses of the name server.
    names: BTreeMap<String, Vec<IpAddr>>,
    /// What the members told about themselves, here or to another member.
    members: BTreeMap<NodeId, IpAddr>,
}

impl Addresses {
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
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sites {
    cluster_id: String,
    members: Vec<SiteClaim>,
}

impl Sites {
    fn current(context: &Context) -> Self {
        let mut members = context.sites();
        members.retain(|claim| claim.id != context.me.id && claim.site != Site::default());
        Self { cluster_id: context.me.cluster_id.clone(), members }
    }
}
