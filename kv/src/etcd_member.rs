//! The members of a cluster in etcd mode, as etcd's clients see them (ADR 48).
//!
//! etcd adds a member before anybody knows its name. So the node is named after its first peer URL, and etcd's name is an attribute.

use serde::{Deserialize, Serialize};

use crate::bad_input::BadInput;
use crate::limits::NODE_NAME_BYTES_MAX;
use crate::member::check_address;
use crate::sha256::Sha256;
use crate::text::hex;

/// The limit on the size of a member's name and all its URLs together.
pub const ETCD_MEMBER_BYTES_MAX: usize = 4 * 1024;

/// URLs are kept as they were given, because kubeadm compares them as text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EtcdMember {
    /// The name is empty until the member has started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
}

impl EtcdMember {
    pub fn bytes(&self) -> usize {
        self.peer_urls.iter().chain(&self.client_urls).chain([&self.name]).map(String::len).sum()
    }

    /// Returns the `host:port` that other nodes dial.
    pub fn peer_address(&self) -> Option<String> {
        Some(Url::parse(self.peer_urls.first()?).ok()?.address)
    }
}

/// A change to a member. The encoding is positional: add variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberEvent {
    /// Replaces all that is known of an earlier member at that address.
    Added,
    /// Changes only the peer URLs.
    Moved,
    /// Keeps the peer URLs, if the cluster has any.
    Started,
}

impl MemberEvent {
    pub fn apply(self, known: EtcdMember, new: EtcdMember) -> EtcdMember {
        match self {
            Self::Moved => EtcdMember { peer_urls: new.peer_urls, ..known },
            Self::Started if !known.peer_urls.is_empty() => EtcdMember { peer_urls: known.peer_urls, ..new },
            Self::Added | Self::Started => new,
        }
    }
}

/// A URL of the form that etcd takes: `http://host:port` or `https://host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    pub is_https: bool,
    /// The address has the form `host:port`.
    pub address: String,
}

impl Url {
    /// # Errors
    /// [`BadInput::Parameter`].
    pub fn parse(text: &str) -> Result<Self, BadInput> {
        let found = text.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https"));
        match found {
            Some((scheme, address)) if check_address(address).is_ok() => {
                Ok(Self { is_https: scheme == "https", address: address.to_ascii_lowercase() })
            }
            _ => Err(BadInput::Parameter {
                name: "a URL",
                reason: format!("\"{}\" is not http://host:port or https://host:port", text.escape_debug()),
            }),
        }
    }

    /// Returns the name of the node that joins with this peer URL, such as `10.0.0.1-2380`. If the address does not fit into a name, the
    /// name has its beginning and its hash.
    pub fn node_name(&self) -> String {
        let name = self.address.replace(['[', ']', ':', '%'], "-");
        if name.len() <= NODE_NAME_BYTES_MAX && !self.address.starts_with('[') {
            return name;
        }
        let hash = hex(&Sha256::of(&self.address)[..8]);
        let beginning = &name[..name.len().min(NODE_NAME_BYTES_MAX - hash.len() - 1)];
        format!("{}-{hash}", beginning.trim_start_matches('-'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::check_node_name;

    #[test]
    fn different_addresses_give_different_valid_names() {
        let name = |address: &str| Url::parse(&format!("https://{address}")).expect(address).node_name();
        assert_eq!(name("Etcd-0.db:2380"), "etcd-0.db-2380");
        let long = "h".repeat(200);
        let addresses =
            [&format!("{long}:1"), &format!("{long}:2"), "[::1]:2", "[1::]:2", "[fe80::1%eth0]:2"];
        let names = std::collections::BTreeSet::from(addresses.map(name));
        assert_eq!(names.len(), addresses.len());
        names.iter().for_each(|name| check_node_name(name).expect(name));
        for bad in ["h:1", "unix://h:1", "http://h", "http://h:1/", "http://u@h:1", ""] {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
    }
}
