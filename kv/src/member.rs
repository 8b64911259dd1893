//! Cluster members.

use std::net::Ipv6Addr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::bad_input::BadInput;
use crate::limits::{ADDRESS_BYTES_MAX, INSTANCE_BYTES_MAX, NODE_NAME_BYTES_MAX};

/// Assigned by the cluster and never reused. Users see names.
pub type NodeId = u64;

/// Returns how many of the voters are a majority. Any two majorities have a voter in common.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The addresses at which other nodes reach a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct MemberAddr {
    /// `host:port`; empty if no node has it.
    #[serde(deserialize_with = "decode_address")]
    pub raft: String,
    /// `host:port`; empty if unknown.
    #[serde(deserialize_with = "decode_address")]
    pub http: String,
}

impl MemberAddr {
    /// Whether both may belong to the same node. A manual request may lack the HTTP address.
    pub fn may_be(&self, other: &MemberAddr) -> bool {
        self.raft == other.raft && (self.http == other.http || self.http.is_empty() || other.http.is_empty())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    Voter,
    Learner,
}

/// Of a component or a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    Degraded,
    Failed,
}

/// Checks a node name: 1 to 64 of letters, digits, `-`, `_` and `.`.
pub fn check_node_name(name: &str) -> Result<(), BadInput> {
    let ok = (1..=NODE_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if ok {
        Ok(())
    } else {
        Err(BadInput::NodeName { name: name.chars().take(NODE_NAME_BYTES_MAX).collect() })
    }
}

/// For `#[serde(deserialize_with)]`, as are the functions below.
pub fn decode_node_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    check_node_name(&name).map(|()| name).map_err(D::Error::custom)
}

/// At most [`INSTANCE_BYTES_MAX`] bytes, if there are any. `T` is a text that may be absent or not.
pub fn decode_instance<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Clone + Into<Option<String>>,
    D: Deserializer<'de>,
{
    let instance = T::deserialize(deserializer)?;
    match instance.clone().into() {
        Some(text) if text.len() > INSTANCE_BYTES_MAX => Err(D::Error::custom("the instance is too long")),
        Some(_) | None => Ok(instance),
    }
}

/// An address at which the node can be reached.
pub fn decode_member_addr<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MemberAddr, D::Error> {
    let addr = MemberAddr::deserialize(deserializer)?;
    check_address_form(&addr.raft).map(|()| addr).map_err(D::Error::custom)
}

pub(crate) fn decode_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let address = String::deserialize(deserializer)?;
    if !address.is_empty() {
        check_address_form(&address).map_err(D::Error::custom)?;
    }
    Ok(address)
}

/// Whether a `host:port` leads to this machine only.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Checks `host:port`: a host name, an IPv4 address or an IPv6 address in brackets, and a port from 1 to 65535.
pub fn check_address(address: &str) -> Result<(), BadInput> {
    check_address_form(address)?;
    match address.rsplit_once(':') {
        Some((host, port)) if is_host(host) && !port.starts_with('+') => Ok(()),
        _ => Err(not_an_address(address)),
    }
}

/// Checks no more than releases before 0.4.0 did. Their logs and members may have any such text, and must still be read.
pub fn check_address_form(address: &str) -> Result<(), BadInput> {
    let ok = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && address.len() <= ADDRESS_BYTES_MAX
            && !host.contains(|c: char| c.is_whitespace() || c == '/')
            && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']')))
            && port.parse::<u16>().is_ok_and(|p| p > 0)
    });
    ok.then_some(()).ok_or_else(|| not_an_address(address))
}

fn not_an_address(address: &str) -> BadInput {
    BadInput::Address { address: address.chars().take(256).collect() }
}

fn is_host(host: &str) -> bool {
    // Docker Compose puts underscores into names.
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        let (ip, interface) = inner.split_once('%').unwrap_or((inner, "0"));
        return ip.parse::<Ipv6Addr>().is_ok() && interface.split('.').all(is_label);
    }
    let labels: Vec<_> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    // Resolvers also take shorter numbers, such as 0 and 127.1.
    let is_dotted_number = labels.len() >= 4 && host.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    match is_dotted_number {
        true => labels.len() == 4 && labels.iter().all(|label| label.parse::<u8>().is_ok()),
        false => !host.starts_with('-') && labels.into_iter().all(is_label),
    }
}

/// Which flags and ports a node has. All members of a cluster have the same mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeMode {
    #[default]
    Native,
    /// The node is started with etcd's flags. It has no cluster secret, and `etcdctl auth enable` decides about access (ADR 48).
    Etcd,
}

impl NodeMode {
    pub fn is_etcd(self) -> bool {
        self == Self::Etcd
    }

    /// Where a member admits nodes: on its HTTP port, or in etcd mode on its Raft port.
    pub fn admission_address(self, addr: &MemberAddr) -> &str {
        match self {
            Self::Native => &addr.http,
            Self::Etcd => &addr.raft,
        }
    }

    /// Tells an operator how a stopped member becomes a cluster of its own.
    pub fn how_to_force(self) -> &'static str {
        match self {
            Self::Native => "run `vaultdb recover --force-new-cluster -id NAME DATA-DIR`",
            Self::Etcd => "start it with --force-new-cluster",
        }
    }

    /// Tells an operator how a node finds its cluster without being called.
    pub fn how_to_name_peers(self) -> &'static str {
        match self {
            Self::Native => "-join ADDRESS",
            Self::Etcd => "another member in --initial-cluster",
        }
    }

    pub fn ways_out_of_a_copy(self) -> String {
        let (reset, force) = (self.how_to_reset(), self.how_to_force());
        format!(
            "To move the node, stop the original and copy its directory again. To add a node, {reset}. \
             To make another cluster of the copy, {force}"
        )
    }

    /// Tells an operator how a stopped node becomes an empty one.
    pub fn how_to_reset(self) -> &'static str {
        match self {
            Self::Native => "start it with an empty data directory",
            Self::Etcd => "start it with an empty --data-dir",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses() {
        for good in ["node0", "a", "n-1_x.example"] {
            assert_eq!(check_node_name(good), Ok(()));
        }
        for bad in ["", "a b", "a/b", "ä", &"x".repeat(65)] {
            assert!(check_node_name(bad).is_err(), "{bad:?}");
        }
        for good in ["localhost:1", "10.0.0.1:65535", "[::1]:80", "node-1.example:12000"] {
            assert_eq!(check_address(good), Ok(()), "{good}");
        }
        for bad in ["", ":1", "h", "h:", "h:0", "h:65536", "::1:80", "a b:1", "http://h:1"] {
            assert!(check_address(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn only_hosts_are_hosts_but_stored_addresses_are_still_read() {
        for host in
            ["app_db_1", "db.example.", "0", "127.1", "3f2b8c1e7d4a", "[fe80::1%eth0.7]", "[::ffff:10.0.0.1]"]
        {
            assert_eq!(check_address(&format!("{host}:1")), Ok(()), "{host}");
        }
        let hosts = [
            "\x1b[2Jh",
            "a\u{202e}b",
            "<b>",
            "u@h",
            "h?x",
            "h#",
            "a,b",
            "$(id)",
            "-h",
            "a..b",
            "[h]",
            "[::1%\x07]",
        ];
        let texts = hosts.iter().chain(&["10.0.0.256", "1.2.3.4.5"]).map(|host| format!("{host}:1"));
        for text in texts.chain(["h:+1".to_owned()]) {
            let refusal = check_address(&text).expect_err(&text).to_string();
            assert!(refusal.bytes().all(|b| b == b' ' || b.is_ascii_graphic()), "{refusal:?}");
            let stored = MemberAddr { raft: text.clone(), http: text };
            assert_eq!(postcard::from_bytes(&postcard::to_vec(&stored).expect("encoded")), Ok(stored));
        }
        assert!(check_node_name("a\x1b[2J").is_err_and(|error| error.to_string().contains(r"a\u{1b}[2J")));
    }
}
