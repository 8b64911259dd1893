//! Finds the name, the address and the peers of a node. As in etcd, the flags `--initial-*` count only if there are no data.

use std::collections::BTreeMap;

use vaultdb_config::Config;
use vaultdb_consensus::bootstrap::facts::{EtcdDataDir, EtcdDirMember, EtcdOrigin};
use vaultdb_consensus::bootstrap::KnownMember;
use vaultdb_etcd_data::{DataDirectory, Member, Membership};
use vaultdb_kv::etcd_member::Url;

use super::data_dir::Content;
use super::flags::{invalid, Flags};
use super::settings::member_name;
use crate::failure::Failure;

pub const PEER_URL: &str = "http://localhost:2380";

pub struct Place {
    /// There is at least one.
    pub peer_urls: Vec<String>,
    pub foreign: Option<EtcdDataDir>,
}

/// Gives the configuration the node's name, address and peers.
///
/// # Errors
/// If the flags or etcd's data do not say which member this is.
pub fn place_node(config: &mut Config, flags: &Flags, content: &Content) -> Result<Place, Failure> {
    let place = match content {
        Content::OfMember(KnownMember { address, .. }) => {
            Place { peer_urls: advertised(flags, address.as_deref())?, foreign: None }
        }
        Content::OfEtcd(data, membership) => of_etcd(flags, data, membership.clone())?,
        Content::Nothing => Place { peer_urls: of_flags(config, flags)?, foreign: None },
    };
    let own = first_url(&place.peer_urls)?;
    config.id = if let Content::OfMember(member) = content { member.name.clone() } else { own.node_name() };
    (config.raddr, config.advertise_raddr) = (own.address.clone(), own.address);
    Ok(place)
}

/// Without the flag, a node with data keeps the address that those have.
pub fn advertised(flags: &Flags, known_address: Option<&str>) -> Result<Vec<String>, Failure> {
    let has_tls = flags.urls("listen-peer-urls", PEER_URL)?.iter().any(|(_, url)| url.is_https);
    let scheme = if has_tls { "https" } else { "http" };
    let default = known_address.map_or(PEER_URL.to_owned(), |address| format!("{scheme}://{address}"));
    Ok(flags.urls("initial-advertise-peer-urls", &default)?.into_iter().map(|(text, _)| text).collect())
}

/// Sets the peers of an empty node, and returns its own URLs.
fn of_flags(config: &mut Config, flags: &Flags) -> Result<Vec<String>, Failure> {
    let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let items = flags.get("initial-cluster").unwrap_or_default().split(',');
    for item in items.map(str::trim).filter(|item| !item.is_empty()) {
        let (name, url) = item
            .split_once('=')
            .ok_or_else(|| invalid("initial-cluster", format!("\"{item}\" is not NAME=URL")))?;
        Url::parse(url).map_err(|error| invalid("initial-cluster", error))?;
        members.entry(name).or_default().push(url.to_owned());
    }
    let name = member_name(flags);
    let own = match members.remove(name) {
        Some(urls) => urls,
        None if members.is_empty() => advertised(flags, None)?,
        None => return Err(invalid("initial-cluster", format!("it has no member \"{name}\""))),
    };
    let others: Vec<_> =
        members.values().map(|urls| Ok(first_url(urls)?.address)).collect::<Result<_, Failure>>()?;
    match flags.get("initial-cluster-state").unwrap_or("new") {
        "new" => (config.bootstrap_expect, config.peers) = (others.len() as u64 + 1, others),
        "existing" if others.is_empty() && !flags.has("force-new-cluster") => {
            let reason =
                "this node has no data and is to join an existing cluster, but no other member is listed";
            return Err(invalid("initial-cluster", reason));
        }
        "existing" => config.join = others,
        other => return Err(invalid("initial-cluster-state", format!("\"{other}\" is not new or existing"))),
    }
    Ok(own)
}

/// The flags would not do: kubeadm's list only the members that there were when this one joined.
fn of_etcd(flags: &Flags, data: &DataDirectory, membership: Membership) -> Result<Place, Failure> {
    let Membership { mut members, restored } = membership;
    // `etcdutl snapshot restore` names this URL unless it is given one, and no other member could reach it.
    if let [only] = &mut members[..]
        && only.peer_urls == [PEER_URL]
    {
        only.peer_urls = advertised(flags, Some(&first_url(&only.peer_urls)?.address))?;
    }
    let own = members.iter().find(|member| member.id == data.member_id).ok_or_else(|| {
        let reason = "this member of etcd was removed from its cluster: run `etcdctl member add`, and start it with an empty --data-dir";
        Failure::Other(reason.into())
    })?;
    let describe = |Member { id, peer_urls, is_learner }: &Member| {
        let url = first_url(peer_urls)?;
        Ok(EtcdDirMember { id: *id, name: url.node_name(), address: url.address, is_learner: *is_learner })
    };
    let foreign = EtcdDataDir {
        origin: EtcdOrigin { cluster_id: data.cluster_id, restored },
        member_id: data.member_id,
        position: data.database.consistent_index,
        revision: data.stored_revision,
        log_end: data.log_end,
        members: members.iter().map(describe).collect::<Result<_, Failure>>()?,
    };
    Ok(Place { peer_urls: own.peer_urls.clone(), foreign: Some(foreign) })
}

fn first_url(urls: &[String]) -> Result<Url, Failure> {
    Url::parse(urls.first().map_or("", String::as_str))
        .map_err(|error| Failure::usage(format!("a member's peer URL: {error}")))
}
