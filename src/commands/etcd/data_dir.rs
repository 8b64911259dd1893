//! Finds out whose data is in the directory that etcd's flags name.
//!
//! Invariant: of etcd's data and its own, the node never serves one while the other may be the newer.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use vaultdb_consensus::bootstrap::{known_member, renew_instance, KnownMember};
use vaultdb_etcd_data::{is_data_directory, DataDirectory, Database, EtcdDataError, Membership};
use vaultdb_kv::text::hex;
use vaultdb_kv::Sha256;
use vaultdb_storage::write_atomic;

use crate::data_dir_lock::DataDirLock;
use crate::etcd_layout::{Layout, ORIGIN_FILE};
use crate::failure::Failure;
use crate::security::was_started;

/// The two first pages of the database, of up to 64 KiB each, change with each of its transactions.
const FINGERPRINT_BYTES: u64 = 128 * 1024;

pub enum Content {
    Nothing,
    OfEtcd(Box<DataDirectory>, Membership),
    OfMember(KnownMember),
}

/// Returns what the directory contains, and changes nothing in it.
///
/// # Errors
/// If the directory is in doubt, or etcd's data cannot be used.
pub fn examine(layout: &Layout) -> Result<Content, Failure> {
    match own_content(layout)? {
        Some(content) => Ok(content),
        None => content_of_etcd(layout, DataDirectory::open_with(&layout.dir, layout.wal_dir.as_deref())),
    }
}

pub fn content_of_etcd(
    layout: &Layout,
    opened: Result<DataDirectory, EtcdDataError>,
) -> Result<Content, Failure> {
    let data = opened.map_err(|error| refusal(layout, error))?;
    let membership = data.membership().map_err(|error| refusal(layout, error))?;
    Ok(Content::OfEtcd(data.into(), membership))
}

/// Returns `None` if the node would take over etcd's data. This also works while etcd runs.
///
/// # Errors
/// If the directory is in doubt.
pub fn own_content(layout: &Layout) -> Result<Option<Content>, Failure> {
    let dir = &layout.dir;
    let own_dir = layout.own_dir();
    if was_started(dir) {
        return Err(refusal(
            layout,
            "it has the data of a node that does not run in etcd mode: start that with `vaultdb -id NAME`",
        ));
    }
    if layout.is_beside_member && was_started(&dir.join("member/vaultdb")) {
        return Err(refusal(
            layout,
            "it has the data of two nodes, in vaultdb/ and in member/: move one of the folders away",
        ));
    }
    let member = known_member(&own_dir);
    let is_retired = layout.database().is_dir() || (layout.has_retired_etcd() && !layout.database().exists());
    if is_retired || !is_data_directory(dir) {
        return Ok(Some(member.map_or(Content::Nothing, Content::OfMember)));
    }
    let found = fingerprint(layout)?;
    match member {
        _ if layout.has_retired_etcd() => Err(refusal(
            layout,
            "it has new files of etcd beside those of an earlier takeover: to start from the new ones, move \
             member/vaultdb/ and member/former-etcd/ away",
        )),
        Some(member) if is_origin(&layout.home(), &found) => Ok(Some(Content::OfMember(member))),
        Some(_) => Err(refusal(layout, format_args!(
            "etcd's data have changed since VaultDB has started here: move {} away to start from them, or member/snap and \
             member/wal to keep the data of VaultDB",
            own_dir.display()
        ))),
        None if !layout.is_beside_member && is_origin(dir, &found) => Err(refusal(layout, format_args!(
            "etcd's data lack all that VaultDB has written here: remove member/ to start empty, or {ORIGIN_FILE} to start from them"
        ))),
        None => Ok(None),
    }
}

/// Keeps etcd from starting for as long as the result lives, if the takeover is not committed yet.
///
/// # Errors
/// If etcd runs in the directory.
pub fn lock_out_etcd(layout: &Layout) -> Result<Option<Database>, Failure> {
    let file = File::open(layout.database()).ok().filter(|_| !layout.is_settled());
    file.map(Database::open).transpose().map_err(|error| refusal(layout, error))
}

/// Records which of etcd's data the node shows to its peers.
///
/// # Errors
/// If the record cannot be written.
pub fn record_origin(layout: &Layout) -> Result<(), Failure> {
    let _lock = DataDirLock::pin(&mut layout.own_dir())?;
    let found = fingerprint(layout)?;
    if !is_origin(&layout.home(), &found) {
        renew_instance(&layout.own_dir())?;
        write_atomic(&layout.home(), ORIGIN_FILE, found.as_bytes())
            .map_err(|error| refusal(layout, error))?;
    }
    Ok(())
}

fn is_origin(folder: &Path, fingerprint: &str) -> bool {
    fs::read_to_string(folder.join(ORIGIN_FILE)).is_ok_and(|origin| origin == fingerprint)
}

fn fingerprint(layout: &Layout) -> Result<String, Failure> {
    let mut pages = Vec::new();
    let read =
        File::open(layout.database()).and_then(|file| file.take(FINGERPRINT_BYTES).read_to_end(&mut pages));
    read.map_err(|error| refusal(layout, format_args!("member/snap/db: {error}")))?;
    Ok(hex(&Sha256::of(pages)) + "\n")
}

fn refusal(layout: &Layout, reason: impl Display) -> Failure {
    Failure::Other(format!("{}: {reason}", layout.dir.display()))
}
