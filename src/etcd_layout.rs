//! Where a node in etcd mode keeps its files, within the directory that etcd's flags name (ADR 49).
//!
//! ```text
//! member/vaultdb/         the node's own data directory
//! member/vaultdb.origin   the fingerprint of etcd's database, until the takeover is committed
//! member/snap/db/README   a folder in the place of that database, so that etcd and copies of the file fail
//! member/former-etcd/     etcd's files after the takeover
//! ```
//!
//! Release 0.5.0 has the first two beside `member/`, and its manual told people to delete that folder. So they stay there.
//!
//! Invariant: etcd's files are untouched until the takeover is committed. `member/` is never renamed, since it may be a mount point.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{renameat_with, RenameFlags, CWD};
use vaultdb_kv::failpoint;
use vaultdb_storage::{create_dir, sync, write_atomic};

use crate::security::was_started;

pub const ORIGIN_FILE: &str = "vaultdb.origin";
const OWN: &str = "vaultdb";
const README: &str = "VaultDB runs in etcd mode here. Its data are in member/vaultdb/.
This folder keeps etcd from starting with no data or old data, and copies of member/snap/db from passing for backups.
For a backup, or to go back to etcd, use `etcdctl snapshot save` and `etcdutl snapshot restore`.
";

#[derive(Debug, Clone)]
pub struct Layout {
    pub dir: PathBuf,
    /// It is that of release 0.5.0.
    pub is_beside_member: bool,
    /// The absolute path of `--wal-dir`. etcd's files there move to its own `former-etcd/`.
    pub wal_dir: Option<PathBuf>,
}

impl Layout {
    pub fn of(dir: &Path) -> Self {
        Self { dir: dir.into(), is_beside_member: was_started(&dir.join(OWN)), wal_dir: None }
    }

    /// The folder with the node's data directory and [`ORIGIN_FILE`].
    pub fn home(&self) -> PathBuf {
        if self.is_beside_member {
            self.dir.clone()
        } else {
            self.dir.join("member")
        }
    }

    pub fn own_dir(&self) -> PathBuf {
        self.home().join(OWN)
    }

    pub fn database(&self) -> PathBuf {
        self.dir.join("member/snap/db")
    }

    fn former(&self) -> PathBuf {
        self.dir.join("member/former-etcd")
    }

    pub fn has_retired_etcd(&self) -> bool {
        self.former().join("db").is_file()
    }

    /// Whether the node has reached a majority of its cluster from this directory, or needs no other layout anyway.
    pub fn is_settled(&self) -> bool {
        self.is_beside_member || self.database().is_dir()
    }

    /// Keeps etcd out of the directory, and moves its files away. After a crash, another call does the rest.
    ///
    /// # Errors
    /// If etcd could still start here.
    pub fn retire_etcd(&self) -> io::Result<()> {
        let (database, retired) = (self.database(), self.former().join("db"));
        if database.is_file() {
            create_fence(&retired)?;
            failpoint::reach("etcd-retiring");
            if renameat_with(CWD, &database, CWD, &retired, RenameFlags::EXCHANGE).is_err() {
                // Some file systems cannot exchange two names.
                fs::remove_dir_all(&retired)?;
                fs::rename(&database, &retired)?;
            }
            sync(&self.former())?;
            sync(&self.dir.join("member/snap"))?;
            log::info!("the takeover is committed; {} is no longer needed", self.former().display());
        }
        create_fence(&database)?;
        if self.home().join(ORIGIN_FILE).exists() {
            self.move_log()
                .unwrap_or_else(|error| log::warn!("cannot move the rest of etcd's files: {error}"));
        }
        Ok(())
    }

    fn move_log(&self) -> io::Result<()> {
        let mut parts = vec![self.dir.join("member/wal")];
        // `--wal-dir` may name that folder, which then has the node's own log.
        let own_log = vaultdb_consensus::wal_dir(&self.own_dir()).canonicalize()?;
        parts.retain(|part| !part.canonicalize().is_ok_and(|part| own_log.starts_with(part)));
        for entry in fs::read_dir(self.dir.join("member/snap"))? {
            parts.push(entry?.path());
        }
        for part in parts.iter().filter(|part| part.exists() && **part != self.database()) {
            failpoint::reach("etcd-retiring");
            fs::rename(part, self.former().join(part.file_name().unwrap_or_default()))?;
        }
        if let Some(dir) = &self.wal_dir {
            for file in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
                if file.path().extension().is_some_and(|extension| extension == "wal") {
                    create_dir(&dir.join("former-etcd"))?;
                    fs::rename(file.path(), dir.join("former-etcd").join(file.file_name()))?;
                }
            }
        }
        fs::remove_file(self.home().join(ORIGIN_FILE))
    }
}

fn create_fence(path: &Path) -> io::Result<()> {
    if !path.join("README").exists() {
        create_dir(path)?;
        write_atomic(path, "README", README.as_bytes())?;
    }
    Ok(())
}
