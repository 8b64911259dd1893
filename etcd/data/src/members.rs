//! Finds the members of etcd as etcd itself would at its next start.
//!
//! Before 3.5.20, the database keeps promoted learners as learners, old peer URLs and removed members. etcd 3.5 does not read them
//! there: it takes the newest `*.snap` file that its log records, and repeats the changes after it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use serde::de::DeserializeOwned;
use serde::Deserialize;

use crate::database::Database;
use crate::error::{damaged, refused, Result};
use crate::schema::{decode, MEMBERS};

/// Of all members together, each of which takes about 200.
const MEMBER_BYTES_MAX: usize = 256 << 10;
/// A `*.snap` file has a few kilobytes, unless etcd's v2 API was used.
const SNAP_BYTES_MAX: u64 = 32 << 20;
/// The kinds of changes.
const ADD_VOTER: u64 = 0;
const REMOVE: u64 = 1;
const UPDATE: u64 = 2;
const ADD_LEARNER: u64 = 3;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    pub id: u64,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
}

/// A member in the database, in a `*.snap` file, or in a change.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Attributes {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    is_learner: bool,
    is_promote: bool,
}

impl Attributes {
    fn of_member(&self, id: u64) -> Member {
        Member { id, peer_urls: self.peer_urls.clone().unwrap_or_default(), is_learner: self.is_learner }
    }
}

/// `raftpb.ConfChange`.
#[derive(Message)]
struct Change {
    #[prost(uint64, tag = "2")]
    kind: u64,
    #[prost(uint64, tag = "3")]
    id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    attributes: Bytes,
}

/// `snappb.Snapshot`, whose content is a [`RaftSnapshot`].
#[derive(Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    content: Bytes,
}

/// `raftpb.Snapshot`, whose content is a [`Tree`] in JSON.
#[derive(Message)]
struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    content: Bytes,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tree {
    root: Node,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn child(&self, name: &str) -> Option<&Node> {
        self.children.as_ref()?.get(name)
    }
}

#[derive(Default)]
pub(crate) struct Members {
    pub(crate) current: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
}

impl Members {
    pub(crate) fn of_database(database: &Database) -> Result<Self> {
        let (mut members, mut bytes) = (Self::default(), 0);
        database.file.scan(MEMBERS, |_, json| {
            bytes += json.len();
            if bytes > MEMBER_BYTES_MAX {
                return Err(damaged("it has too many members"));
            }
            let attributes: Attributes = parse(&json)?;
            members.current.insert(attributes.id, attributes.of_member(attributes.id));
            Ok(())
        })?;
        Ok(members)
    }

    pub(crate) fn of_snap_file(path: &Path) -> Result<Self> {
        if fs::metadata(path)?.len() > SNAP_BYTES_MAX {
            return Err(refused(
                "it has data of etcd's v2 API, which VaultDB lacks: restore a snapshot instead",
            ));
        }
        let file: SnapFile = decode("its *.snap file", Bytes::from(fs::read(path)?))?;
        if crc32c::crc32c(&file.content) != file.checksum {
            return Err(damaged("the checksum of its *.snap file does not match"));
        }
        let Tree { root } = parse(&decode::<RaftSnapshot>("its *.snap file", file.content)?.content)?;
        let folder = |name| root.child("0")?.child(name)?.children.as_ref();
        let id =
            |name: &str| u64::from_str_radix(name, 16).map_err(|_| damaged("a member's id is malformed"));

        let mut members = Self::default();
        for (name, node) in folder("members").into_iter().flatten() {
            let json = node.child("raftAttributes").map_or("", |attributes| &attributes.value);
            members.current.insert(id(name)?, parse::<Attributes>(json.as_bytes())?.of_member(id(name)?));
        }
        for (name, _) in folder("removed_members").into_iter().flatten() {
            members.removed.insert(id(name)?);
        }
        Ok(members)
    }

    /// The log also has the changes that etcd has refused, because it checks each only when it applies it.
    pub(crate) fn apply(&mut self, entry: Bytes) -> Result<()> {
        let Change { kind, id, attributes } = decode("a change of its members", entry)?;
        if kind == REMOVE {
            self.removed.extend(self.current.remove(&id).map(|member| member.id));
            return Ok(());
        }
        let attributes: Attributes = parse(&attributes)?;
        let new = attributes.of_member(id);
        let others = || self.current.values().filter(|other| other.id != id);
        let is_url_free = !others().flat_map(|other| &other.peer_urls).any(|url| new.peer_urls.contains(url));
        let is_second_learner = new.is_learner && others().any(|other| other.is_learner);
        let may_be_added = is_url_free && !is_second_learner && !self.removed.contains(&id);
        match (kind, attributes.is_promote, self.current.get_mut(&id)) {
            (ADD_VOTER, true, Some(known)) => known.is_learner = false,
            (ADD_VOTER | ADD_LEARNER, false, None) if may_be_added => drop(self.current.insert(id, new)),
            (UPDATE, _, Some(known)) if is_url_free => known.peer_urls = new.peer_urls,
            _ => {}
        }
        Ok(())
    }
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|_| damaged("its members are malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_etcd_has_refused_have_no_effect() {
        let mut members = Members::default();
        for (kind, id, attributes) in [
            (ADD_VOTER, 1, r#"{"peerURLs": ["a"]}"#),
            (ADD_VOTER, 2, r#"{"peerURLs": ["a"]}"#),
            (ADD_LEARNER, 3, r#"{"peerURLs": ["c"], "isLearner": true}"#),
            (ADD_LEARNER, 4, r#"{"peerURLs": ["d"], "isLearner": true}"#),
            (ADD_VOTER, 3, r#"{"peerURLs": null, "isPromote": true}"#),
            (ADD_VOTER, 4, r#"{"peerURLs": null, "isPromote": true}"#),
            (UPDATE, 3, r#"{"peerURLs": ["e"]}"#),
            (UPDATE, 3, r#"{"peerURLs": ["a"]}"#),
            (REMOVE, 1, ""),
            (ADD_VOTER, 1, r#"{"peerURLs": ["a"]}"#),
        ] {
            members
                .apply(Change { kind, id, attributes: attributes.into() }.encode_to_vec().into())
                .expect("valid");
        }
        let expected = Member { id: 3, peer_urls: vec!["e".into()], is_learner: false };
        assert_eq!(Vec::from_iter(members.current.into_values()), [expected]);
    }
}
