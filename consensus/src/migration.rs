//! Converts a data directory of release 0.1.0, so that no other code has to know its formats (ADR 13).
//!
//! 1. [`begin`], before anything else reads the directory: creates the file `MIGRATING`, and converts the JSON files. They tell
//!    whether the stores are opened at all, or set aside as corrupt.
//! 2. [`finish`], before the stores are opened: converts the memberships in the log and in the state, and removes `MIGRATING`.
//!
//! Invariant: as long as anything is left to convert, `MIGRATING` exists or nothing has changed. Each step is atomic and can be
//! repeated, so the next start continues after a crash or a full disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;
use vaultdb_kv::{failpoint, MemberAddr, NodeId};
use vaultdb_storage::migration::{add_format, convert_log, convert_store, is_old_store, lacks_format};
use vaultdb_storage::{remove, write_atomic, LogOptions, StorageError, StoreOptions};

use crate::identity::Identity;
use crate::log_entry::{decode, encode, LogPayload, MembershipRecord, PeerNode};

const MARKER: &str = "MIGRATING";
/// In this order. Release 0.1.0 takes a converted file for damage. Once it can read neither the members nor the identity, it does not
/// know its cluster, and stops instead of setting the data aside.
const JSON_FILES: [&str; 3] = ["members.json", "identity.json", "quarantine.json"];
/// The first byte of each encoding in release 0.1.0.
const OLD_FORMAT: u8 = 1;
/// Its kinds of log entries with a membership: alone, and followed by the permanent learners.
const MEMBERSHIP: u8 = 2;
const MEMBERSHIP_WITH_LEARNERS: u8 = 3;

/// Returns whether the directory is one of release 0.1.0. Otherwise it changes nothing.
pub fn begin(data_dir: &Path) -> Result<bool, StorageError> {
    if !is_under_way(data_dir)? {
        // An ordinary start must not read the store here: while that hangs, the node could not be stopped.
        let mut is_old = !Identity::is_readable(data_dir) && unless_damaged(is_old_store(data_dir))?;
        for name in JSON_FILES {
            is_old |= unless_damaged(lacks_format(data_dir, name))?;
        }
        if !is_old {
            return Ok(false);
        }
        write_atomic(
            data_dir,
            MARKER,
            b"This directory of release 0.1.0 is being converted. Start the node again.\n",
        )?;
        failpoint::reach("migration-step");
    }
    log::info!("converting {} from the format of release 0.1.0", data_dir.display());
    JSON_FILES.into_iter().try_for_each(|name| add_format(data_dir, name))?;
    Ok(true)
}

/// A file that the disk does not deliver says nothing about its age. The start deals with it later.
fn unless_damaged(is_old: Result<bool, StorageError>) -> Result<bool, StorageError> {
    is_old.or_else(|error| if error.is_damage() { Ok(false) } else { Err(error) })
}

/// Does nothing unless [`begin`] has found something to convert.
pub fn finish(
    data_dir: &Path,
    wal_dir: &Path,
    log: &LogOptions,
    store: &StoreOptions,
) -> Result<(), StorageError> {
    if !is_under_way(data_dir)? {
        return Ok(());
    }
    convert_log(wal_dir, log.clone(), convert_entry)?;
    convert_store(data_dir, store, convert_applied)?;
    remove(&data_dir.join(MARKER))?;
    failpoint::reach("migration-step");
    log::info!("converted {}: release 0.1.0 cannot open it any more", data_dir.display());
    Ok(())
}

pub fn is_under_way(data_dir: &Path) -> Result<bool, StorageError> {
    let marker = data_dir.join(MARKER);
    marker.try_exists().map_err(StorageError::io(marker.display().to_string()))
}

/// It lists the permanent learners apart from the nodes.
///
/// No old encoding is also a valid new one: where `stays_learner` of the first node would be, it ends or has the id of the second
/// node, which is at least 2.
#[derive(Deserialize)]
struct OldMembership {
    voters: Vec<BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, (String, MemberAddr)>,
}

impl OldMembership {
    fn with(self, learners: &BTreeSet<NodeId>) -> MembershipRecord {
        let node = |(id, (name, addr))| (id, PeerNode { name, addr, stays_learner: learners.contains(&id) });
        MembershipRecord { voters: self.voters, nodes: self.nodes.into_iter().map(node).collect() }
    }
}

/// Commands have kept their encoding.
fn convert_entry(entry: &[u8]) -> Option<Vec<u8>> {
    let (old, learners): (OldMembership, _) = match entry {
        [OLD_FORMAT, MEMBERSHIP, rest @ ..] if decode::<LogPayload>(entry).is_err() => {
            (decode_exactly(rest)?, BTreeSet::new())
        }
        [OLD_FORMAT, MEMBERSHIP_WITH_LEARNERS, rest @ ..] => decode_exactly(rest)?,
        _ => return None,
    };
    Some(encode(&LogPayload::Membership(old.with(&learners))))
}

/// The membership in the state. Its permanent learners follow with a format byte of their own, if there are any.
fn convert_applied(applied: &[u8]) -> Option<Vec<u8>> {
    if decode::<MembershipRecord>(applied).is_ok() {
        return None;
    }
    let (old, rest): (OldMembership, _) =
        postcard::take_from_bytes(applied.strip_prefix(&[OLD_FORMAT])?).ok()?;
    let learners = match rest {
        [] => BTreeSet::new(),
        _ => decode_exactly(rest.strip_prefix(&[OLD_FORMAT])?)?,
    };
    Some(encode(&old.with(&learners)))
}

fn decode_exactly<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_NODE: &[u8] = b"\x01\x01\x01\x01\x01\x01a\x03r:1\x03h:1";
    /// Node 1 votes, node 2 does not.
    const TWO_NODES: &[u8] = b"\x01\x01\x01\x02\x01\x01a\x03r:1\x03h:1\x02\x01b\x03r:2\x03h:2";

    fn membership(second_stays_learner: Option<bool>) -> MembershipRecord {
        let addr = |port| MemberAddr { raft: format!("r:{port}"), http: format!("h:{port}") };
        let mut membership = MembershipRecord::single(1, "a", &addr(1));
        let second = |stays_learner| (2, PeerNode { name: "b".into(), addr: addr(2), stays_learner });
        membership.nodes.extend(second_stays_learner.map(second));
        membership
    }

    #[test]
    fn memberships_are_converted_once() {
        for (nodes, learners, expected) in [
            (ONE_NODE, &b""[..], membership(None)),
            (TWO_NODES, b"", membership(Some(false))),
            (TWO_NODES, b"\x01\x02", membership(Some(true))),
        ] {
            let (kind, format): (u8, &[u8]) = if learners.is_empty() { (2, &[]) } else { (3, &[1]) };
            let applied = convert_applied(&[&[1], nodes, format, learners].concat()).expect("old");
            assert_eq!(applied, encode(&expected));
            assert_eq!(convert_applied(&applied), None);
            let entry = convert_entry(&[&[1, kind], nodes, learners].concat()).expect("old");
            assert_eq!(entry, encode(&LogPayload::Membership(expected)));
            assert_eq!(convert_entry(&entry), None);
        }
    }
}
