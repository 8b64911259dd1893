//! Whose data are in the directory that etcd's flags name. VaultDB keeps its own in `vaultdb/`, beside etcd's `member/`.
//!
//! Invariant: etcd's files are only read, and the node never serves one of the two while the other may be the newer.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};
use vaultdb_consensus::identity::Identity;
use vaultdb_etcd_data::{is_data_directory, DataDirectory};
use vaultdb_kv::text::hex;
use vaultdb_storage::write_atomic;

use crate::etcd_mode::own_dir;
use crate::failure::Failure;
use crate::security::was_started;

/// Has the fingerprint of etcd's database as it was when a node first started beside it.
const ORIGIN_FILE: &str = "vaultdb.origin";
/// The two first pages of the database, of up to 64 KiB each, change with each of its transactions.
const FINGERPRINT_BYTES: u64 = 128 * 1024;

pub enum Content {
    Nothing,
    OfEtcd(Box<DataDirectory>),
    /// With the name of the node.
    OfMember(String),
}

/// Changes nothing.
///
/// # Errors
/// If the directory is in doubt, or etcd's data cannot be used.
pub fn examine(dir: &Path) -> Result<Content, Failure> {
    let refuse = |reason: &dyn std::fmt::Display| Failure::Other(format!("{}: {reason}", dir.display()));
    if was_started(dir) {
        return Err(refuse(&"it has the data of a node that does not run in etcd's place: start that with `vaultdb -id NAME`"));
    }
    let member = Identity::member_in(&own_dir(dir));
    if !is_data_directory(dir) {
        return Ok(member.map_or(Content::Nothing, Content::OfMember));
    }
    let found = fingerprint(dir).map_err(|error| refuse(&format_args!("member/snap/db: {error}")))?;
    let is_origin = fs::read_to_string(dir.join(ORIGIN_FILE)).is_ok_and(|origin| origin == found);
    let is_erased = !fs::read_dir(own_dir(dir)).is_ok_and(|mut files| files.next().is_some());
    match member {
        Some(name) if is_origin => Ok(Content::OfMember(name)),
        Some(_) => Err(refuse(
            &"etcd's data have changed since VaultDB has started here: remove vaultdb/ to start from them, or member/ to keep \
              the data of VaultDB",
        )),
        None if is_origin && is_erased => Err(refuse(&format_args!(
            "etcd's data lack all that VaultDB has written here: remove member/ to start empty, or {ORIGIN_FILE} to start from them"
        ))),
        None => DataDirectory::open(dir).map(|data| Content::OfEtcd(data.into())).map_err(|error| refuse(&error)),
    }
}

/// Called once the node's own directory has a file.
///
/// # Errors
/// If the record cannot be written.
pub fn record_origin(dir: &Path) -> Result<(), Failure> {
    let found = fingerprint(dir).map_err(|error| Failure::Other(format!("{}: {error}", dir.display())))?;
    write_atomic(dir, ORIGIN_FILE, found.as_bytes()).map_err(|error| Failure::Other(error.to_string()))
}

fn fingerprint(dir: &Path) -> io::Result<String> {
    let mut pages = Vec::new();
    File::open(dir.join("member/snap/db"))?.take(FINGERPRINT_BYTES).read_to_end(&mut pages)?;
    Ok(hex(&Sha256::digest(pages)) + "\n")
}
