//! etcd's state in one file: a snapshot, or `member/snap/db` of a data directory. A snapshot only adds its SHA-256.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufRead;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{flock, FlockOperation};
use rustix::io::Errno;
use vaultdb_kv::backup::Piece;
use vaultdb_kv::text::hex;
use vaultdb_kv::users::Users;
use vaultdb_kv::Sha256;
use vaultdb_kv::{KeyBounds, Revision, Tokens};

use crate::auth::read_users;
use crate::bbolt::BoltFile;
use crate::error::{damaged, quoted, refused, Result};
use crate::records;
use crate::schema::{
    decode, Alarm, Position, ALARMS, ALARM_CORRUPT, AUTH, AUTH_ENABLED, AUTH_REVISION, COMPACTIONS,
    CONSISTENT_INDEX, KEYS, LEASES, META, ROLES, STORAGE_VERSION, USERS,
};
use crate::section::{read_bytes, Section};

const SECTOR_BYTES: u64 = 512;
const SHA256_BYTES: u64 = 32;
const BUFFER_BYTES: usize = 64 << 10;

/// An open database of etcd. No etcd can use the file while this exists.
#[derive(Debug)]
pub struct Database {
    pub revision: Revision,
    /// The index of the last entry of etcd's log that the database contains.
    pub consistent_index: u64,
    pub is_auth_enabled: bool,
    /// A snapshot ends with its SHA-256. The database in a data directory does not.
    pub has_checksum: bool,
    /// Whether etcd reads its members from here, which it does from storage version 3.6 on.
    pub(crate) has_true_members: bool,
    pub(crate) file: BoltFile,
    /// These leases and their keys are left out, although the file has them.
    revoked: BTreeSet<i64>,
}

impl Database {
    /// Opens the database, and verifies its SHA-256 if it has one.
    ///
    /// # Errors
    /// Fails if the file is unreadable, damaged or of an unknown version, and if an etcd has it open.
    pub fn open(file: File) -> Result<Self> {
        // Any other error means that the file system has no locks, and then no etcd runs on it.
        if flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK) {
            return Err(refused("an etcd is still running on it: stop that first"));
        }
        let has_checksum = file.metadata()?.len() % SECTOR_BYTES == SHA256_BYTES;
        let file = Arc::new(file);
        let file = BoltFile::open(file.clone(), verified_bytes(&file)?)?;
        let has_true_members = match &file.get(META, STORAGE_VERSION)?.unwrap_or_default()[..] {
            b"" | b"3.5.0" => false,
            b"3.6.0" | b"3.7.0" => true,
            other => {
                return Err(refused(format!(
                    "it has etcd's storage version {}, but this release reads up to 3.7: use `vaultdb follow` or a later release",
                    quoted(other)
                )));
            }
        };
        // A compaction may have removed the last change. An empty store is at revision 1.
        let mut positions = Vec::from_iter(file.last_key(KEYS)?);
        for name in COMPACTIONS {
            positions.extend(file.get(META, name)?.map(Vec::from));
        }
        let revision = positions.iter().try_fold(1, |highest: Revision, position| {
            Position::decode(position).map(|position| highest.max(position.revision))
        })?;
        let consistent_index = read_number(&file, META, CONSISTENT_INDEX)?;
        let is_auth_enabled = file.get(AUTH, AUTH_ENABLED)?.is_some_and(|flag| flag[..] != [0]);
        Ok(Self {
            revision,
            consistent_index,
            is_auth_enabled,
            has_checksum,
            has_true_members,
            file,
            revoked: BTreeSet::new(),
        })
    }

    /// Leaves these leases and their keys out, as if they had been revoked.
    ///
    /// Each lease takes a revision, although in etcd one without keys takes none. Too many revisions are safe. With too few, a revision
    /// that a client has seen could get another meaning.
    pub(crate) fn revoke(&mut self, leases: BTreeSet<i64>) {
        self.revision += leases.len() as u64;
        self.revoked = leases;
    }

    /// Returns a hash of the keys with their history, the leases, the users and the roles.
    pub(crate) fn hash(&self) -> Result<String> {
        let mut hash = Sha256::default();
        for bucket in [KEYS, LEASES, AUTH, USERS, ROLES] {
            self.file.scan(bucket, |key, value| {
                for part in [key, &value] {
                    hash.update((part.len() as u64).to_be_bytes());
                    hash.update(part);
                }
                Ok(())
            })?;
        }
        Ok(hex(&hash.digest()))
    }

    pub(crate) fn refuse_corrupt(&self) -> Result<()> {
        self.file.scan(ALARMS, |key, _| match decode("an alarm", key)? {
            Alarm { kind: ALARM_CORRUPT, member_id } => Err(refused(format!(
                "etcd has raised the alarm CORRUPT for member {member_id:x}: start etcd, replace that member, and run \
                 `etcdctl alarm disarm`; or restore an earlier snapshot"
            ))),
            _ => Ok(()),
        })
    }

    /// Returns the users and roles, and whether authentication is enabled.
    ///
    /// # Errors
    /// Fails if they cannot be read, or if one exceeds the limits of VaultDB.
    pub fn credentials(&self) -> Result<Tokens> {
        let all = read_users(&self.file)?;
        let users = Users::clone(all.users()).with_auth_enabled(self.is_auth_enabled);
        let revision = read_number(&self.file, AUTH, AUTH_REVISION)?;
        Ok(all.with_users(users.with_etcd_revision(revision)))
    }

    /// Returns the leases and the current keys, as a backup has them. They are sorted first, in a temporary file of about the same size.
    ///
    /// # Errors
    /// Fails if they cannot be read or sorted, or if a key exceeds the limits of VaultDB. No piece may be used after an error.
    pub fn pieces(&self, scratch_dir: &Path) -> Result<impl Iterator<Item = Result<Piece>> + use<>> {
        self.pieces_within(&KeyBounds::prefix(b""), scratch_dir)
    }

    /// Like [`Database::pieces`], but only these keys are sorted and returned.
    pub fn pieces_within(
        &self,
        bounds: &KeyBounds,
        scratch_dir: &Path,
    ) -> Result<impl Iterator<Item = Result<Piece>> + use<>> {
        records::pieces(&self.file, &self.revoked, bounds, scratch_dir)
    }
}

/// Reads a counter, which is 0 if it is missing. etcd's counters never reach the highest bit.
fn read_number(file: &BoltFile, bucket: &str, name: &str) -> Result<u64> {
    let bytes = file.get(bucket, name)?.map_or(Ok([0; 8]), |bytes| bytes[..].try_into());
    let number = bytes.ok().and_then(|bytes| i64::from_be_bytes(bytes).try_into().ok());
    number.ok_or_else(|| damaged(format!("its {name} is malformed")))
}

/// Verifies the SHA-256 if the file has one. Returns the size of the file without it.
fn verified_bytes(file: &Arc<File>) -> Result<u64> {
    let all = file.metadata()?.len();
    let bytes = all - all % SECTOR_BYTES;
    match all - bytes {
        0 => return Ok(bytes),
        SHA256_BYTES => {}
        _ => return Err(damaged(format!("it ends within a page, after {all} bytes"))),
    }
    let mut hash = Sha256::default();
    let mut pages = Section::open(file, 0..bytes, BUFFER_BYTES);
    while let chunk @ [_, ..] = pages.fill_buf()? {
        let count = chunk.len();
        hash.update(chunk);
        pages.consume(count);
    }
    match hash.digest()[..] == read_bytes(&mut Section::open(file, bytes..all, 0), SHA256_BYTES as usize)? {
        true => Ok(bytes),
        false => Err(damaged("its content does not match the SHA-256 at its end")),
    }
}
