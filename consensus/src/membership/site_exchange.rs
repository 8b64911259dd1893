//! Lets every member learn the sites of all others, and keeps them in `<data-dir>/sites.json` for its next start.
//!
//! A node exchanges what it knows with each member after its start, and again after each change. So a cluster at rest sends nothing.
//! The file is only a hint, and exists only in clusters that use sites.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use vaultdb_kv::NodeId;
use vaultdb_storage::VersionedFile;

use crate::context::Context;
use crate::site::{Site, SiteClaim};
use crate::site_table::Witness;
use crate::transport::message::{Request, Response};

const FILE: VersionedFile = VersionedFile { name: "sites.json", format: 1 };
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const EXCHANGE_MS_MAX: u64 = 1_500;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Saved {
    cluster_id: String,
    members: Vec<SiteClaim>,
}

/// Takes over what the file has, unless it is damaged or belongs to the cluster from which this one was recovered.
pub fn load_sites(context: &Context, data_dir: &Path) {
    let saved = FILE.load::<Saved>(data_dir).ok().flatten();
    let saved = saved.filter(|saved| saved.cluster_id == context.me.cluster_id);
    for claim in saved.into_iter().flat_map(|saved| saved.members) {
        context.sites.add(claim, Witness::OfUnreachable);
    }
}

/// Takes over the sites that a peer knows, and returns those that this node knows.
pub fn learn_sites(context: &Context, from: NodeId, claims: Vec<SiteClaim>) -> Vec<SiteClaim> {
    let membership = context.membership();
    for claim in claims.into_iter().filter(|claim| membership.get_node(&claim.id).is_some()) {
        let witness = match claim.id {
            id if id == from => Witness::Itself,
            id if context.peers.is_reachable(id) => Witness::OfReachable,
            _ => Witness::OfUnreachable,
        };
        context.sites.add(claim, witness);
    }
    context.sites.claims()
}

/// Runs for as long as consensus does.
pub async fn share_sites(context: Arc<Context>) {
    let (mut shared, mut told) = (None, BTreeSet::new());
    loop {
        context.tick(CHECK_INTERVAL).await;
        let members: BTreeSet<NodeId> = context.membership().nodes().map(|(id, _)| *id).collect();
        if members.is_empty() {
            continue;
        }
        context.sites.retain(&members);
        let known = Some((members.clone(), context.sites.claims()));
        if shared != known {
            (shared, told) = (known, BTreeSet::from([context.me.id]));
        }
        let untold = members.difference(&told).filter(|id| context.peers.is_reachable(**id));
        let answered = join_all(untold.map(|id| tell(&context, *id))).await;
        told.extend(answered.into_iter().flatten());
    }
}

/// Returns the peer if it has answered.
async fn tell(context: &Context, peer: NodeId) -> Option<NodeId> {
    let request = Request::ExchangeSites(context.sites.claims());
    let Response::Sites(claims) = context.call_peer(peer, request, EXCHANGE_MS_MAX).await? else {
        return None;
    };
    learn_sites(context, peer, claims);
    Some(peer)
}

/// Writes the file after each change. Runs for as long as consensus does, apart from [`share_sites`]: the disk may hang.
pub async fn keep_sites(context: Arc<Context>, data_dir: PathBuf) {
    let of_others = || {
        let mut claims = context.sites.claims();
        claims.retain(|claim| claim.id != context.me.id && claim.site != Site::default());
        claims
    };
    // What was loaded may be outdated before this task first runs, so an existing file is written once in any case.
    let mut written = (!data_dir.join(FILE.name).exists()).then(Vec::new);
    loop {
        context.tick(CHECK_INTERVAL).await;
        let members = of_others();
        if written.as_ref() == Some(&members) {
            continue;
        }
        // After a failure it is written again with the next change.
        written = Some(members.clone());
        let (dir, saved) = (data_dir.clone(), Saved { cluster_id: context.me.cluster_id.clone(), members });
        match tokio::task::spawn_blocking(move || FILE.save(&dir, &saved)).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => log::warn!("cannot write {}: {e}", FILE.name),
            Err(e) => log::warn!("cannot write {}: {e}", FILE.name),
        }
    }
}
