//! Cluster members.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::bad_input::BadInput;
use crate::limits::{ADDRESS_BYTES_MAX, INSTANCE_BYTES_MAX, NODE_NAME_BYTES_MAX};

/// Assigned by the cluster and never reused. Users see names.
pub type NodeId = u64;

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
///
/// # Errors
/// [`BadInput::NodeName`].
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
    check_address(&addr.raft).map(|()| addr).map_err(D::Error::custom)
}

pub(crate) fn decode_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let address = String::deserialize(deserializer)?;
    if !address.is_empty() {
        check_address(&address).map_err(D::Error::custom)?;
    }
    Ok(address)
}

/// Checks `host:port`: a non-empty host and a port from 1 to 65535.
///
/// # Errors
/// [`BadInput::Address`].
pub fn check_address(address: &str) -> Result<(), BadInput> {
    let ok = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && address.len() <= ADDRESS_BYTES_MAX
            && !host.contains(|c: char| c.is_whitespace() || c == '/')
            && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']')))
            && port.parse::<u16>().is_ok_and(|p| p > 0)
    });
    if ok {
        Ok(())
    } else {
        Err(BadInput::Address { address: address.chars().take(256).collect() })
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
}
