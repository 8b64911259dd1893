//! Decides which node of which cluster starts. As in etcd, the flags `--initial-*` count only if there are no data.

use std::collections::BTreeMap;

use vaultdb_config::Config;
use vaultdb_etcd_data::DataDirectory;
use vaultdb_kv::etcd_member::Url;

use super::data_dir::Content;
use super::flags::{invalid, Flags};
use super::ports::PEER_URL;
use super::settings::member_name;
use crate::failure::Failure;

/// How a node gets into its cluster. Addresses are those of the other members.
#[derive(Debug, PartialEq, Eq)]
enum Entry {
    IsMember(String),
    Forms(Vec<String>),
    Joins { members: Vec<String>, is_learner: bool },
}

/// Gives the node its name, its address and its peers. Returns its peer URLs, of which there is at least one.
///
/// # Errors
/// If the flags or etcd's data do not say which member this is.
pub fn place_node(config: &mut Config, flags: &Flags, content: &Content) -> Result<Vec<String>, Failure> {
    let advertised =
        flags.urls("initial-advertise-peer-urls", PEER_URL)?.into_iter().map(|(text, _)| text).collect();
    let (urls, entry) = match content {
        Content::OfMember(name) => (advertised, Entry::IsMember(name.clone())),
        Content::OfEtcd(data) => of_etcd(data)?,
        Content::Nothing if flags.has("initial-cluster") => of_flags(flags)?,
        Content::Nothing => (advertised, entry_by_state(flags, Vec::new())?),
    };
    let own = first_url(&urls)?;
    (config.id, config.advertise_raddr) = (own.node_name(), own.address.clone());
    config.raddr = own.address;
    match entry {
        Entry::IsMember(name) => config.id = name,
        _ if flags.has("force-new-cluster") => config.bootstrap_expect = 1,
        Entry::Forms(others) => (config.bootstrap_expect, config.peers) = (others.len() as u64 + 1, others),
        Entry::Joins { members, is_learner } => (config.join, config.learner) = (members, is_learner),
    }
    Ok(urls)
}

fn of_flags(flags: &Flags) -> Result<(Vec<String>, Entry), Failure> {
    let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for item in flags
        .get("initial-cluster")
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
    {
        let (name, url) = item
            .split_once('=')
            .ok_or_else(|| invalid("initial-cluster", format!("\"{item}\" is not NAME=URL")))?;
        Url::parse(url).map_err(|error| invalid("initial-cluster", error))?;
        members.entry(name).or_default().push(url.to_owned());
    }
    let name = member_name(flags);
    let own = members
        .remove(name)
        .ok_or_else(|| invalid("initial-cluster", format!("it has no member \"{name}\"")))?;
    let others = members.values().map(|urls| Ok(first_url(urls)?.address)).collect::<Result<_, Failure>>()?;
    Ok((own, entry_by_state(flags, others)?))
}

fn entry_by_state(flags: &Flags, others: Vec<String>) -> Result<Entry, Failure> {
    match flags.get("initial-cluster-state").unwrap_or("new") {
        "new" => Ok(Entry::Forms(others)),
        "existing" if others.is_empty() && !flags.has("force-new-cluster") => Err(invalid(
            "initial-cluster",
            "this node has no data and is to join an existing cluster, but no other member is listed",
        )),
        "existing" => Ok(Entry::Joins { members: others, is_learner: false }),
        other => Err(invalid("initial-cluster-state", format!("\"{other}\" is not new or existing"))),
    }
}

/// The voters find the newest of their states, and its node restores it. The flags would not do: kubeadm's list only the members that
/// there were when this one joined.
fn of_etcd(data: &DataDirectory) -> Result<(Vec<String>, Entry), Failure> {
    let (own, others): (Vec<_>, Vec<_>) = data.members.iter().partition(|member| member.id == data.member_id);
    let [own] = own[..] else {
        return Err(Failure::Other(
            "this member of etcd was removed from its cluster: empty its data directory".into(),
        ));
    };
    let voters = others.iter().filter(|member| !member.is_learner);
    let voters =
        voters.map(|member| Ok(first_url(&member.peer_urls)?.address)).collect::<Result<_, Failure>>()?;
    let entry = if own.is_learner {
        Entry::Joins { members: voters, is_learner: true }
    } else {
        Entry::Forms(voters)
    };
    Ok((own.peer_urls.clone(), entry))
}

fn first_url(urls: &[String]) -> Result<Url, Failure> {
    Url::parse(urls.first().map_or("", String::as_str))
        .map_err(|error| Failure::usage(format!("a member's peer URL: {error}")))
}
