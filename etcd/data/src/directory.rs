//! The data directory of an etcd, or one that `etcdutl snapshot restore` has created.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use vaultdb_kv::Revision;

use crate::database::Database;
use crate::error::{damaged, EtcdDataError, Result};
use crate::members::{Member, Members};
use crate::wal::{self, numbered_files, Applied, Identity};

const DATABASE: &str = "member/snap/db";
const WAL: &str = "member/wal";
const SNAP: &str = "member/snap";
/// `etcdutl` restores in this term. The first election of a cluster leaves it.
const FIRST_TERM: u64 = 1;

pub fn is_data_directory(dir: &Path) -> bool {
    [DATABASE, WAL].iter().any(|part| dir.join(part).exists())
}

#[derive(Debug)]
pub struct DataDirectory {
    /// The ID is not among the members if it was removed.
    pub member_id: u64,
    pub cluster_id: u64,
    /// The database includes the revocations of leases that are only in the log.
    pub database: Database,
    /// The revision of the database without those revocations.
    pub stored_revision: Revision,
    /// The term and the index of the last entry of the log. `None` if the database is ahead of the log.
    pub log_end: Option<(u64, u64)>,
    applied: Applied,
    dir: PathBuf,
    wal: PathBuf,
}

/// What a node needs besides the data to take a member's place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    pub members: Vec<Member>,
    /// The hash of the data, if `etcdutl` has restored them and no cluster has run on them since.
    pub restored: Option<String>,
}

impl DataDirectory {
    /// # Errors
    /// Also if an etcd runs on it, or if its log has other changes than revocations that its database lacks.
    pub fn open(dir: &Path) -> Result<Self> {
        Self::open_with(dir, None)
    }

    /// For an etcd with `--wal-dir`. If that has no log, the one in the data directory counts: `etcdutl` restores to there by default.
    ///
    /// # Errors
    /// As [`DataDirectory::open`].
    pub fn open_with(dir: &Path, wal_dir: Option<&Path>) -> Result<Self> {
        let database = File::open(dir.join(DATABASE)).map_err(Into::into).and_then(Database::open);
        let database = database.map_err(in_part(DATABASE))?;
        Self::read(dir, wal_dir, database.consistent_index, database)
    }

    /// Opens the directory of an etcd that is running, with a snapshot of that member in the place of its database.
    ///
    /// # Errors
    /// Also if etcd changes a part of its log while that is read. Another attempt can succeed.
    pub fn open_running(dir: &Path, wal_dir: Option<&Path>, snapshot: Database) -> Result<Self> {
        // By the time that etcd stops, it will have applied all that its log has now.
        let applied_index = u64::MAX;
        Self::read(dir, wal_dir, applied_index, snapshot)
    }

    fn read(dir: &Path, wal_dir: Option<&Path>, applied_index: u64, mut database: Database) -> Result<Self> {
        let has_log =
            |wal: &&Path| wal.exists() && !numbered_files(wal, ".wal").is_ok_and(|files| files.is_empty());
        let wal = wal_dir.filter(has_log).map_or_else(|| dir.join(WAL), Path::to_owned);
        let applied = Applied { index: applied_index, is_auth_enabled: database.is_auth_enabled };
        let log = wal::read(&wal, database.consistent_index, applied).map_err(in_part(WAL))?;
        let Identity { member_id, cluster_id } = log.identity;
        let log_end = Some(log.end).filter(|(_, index)| *index >= database.consistent_index);
        let stored_revision = database.revision;
        database.revoke(log.revocations.into_values().collect());
        Ok(Self { member_id, cluster_id, database, stored_revision, log_end, applied, dir: dir.into(), wal })
    }

    /// # Errors
    /// Also if etcd has found the data of a member corrupt.
    pub fn membership(&self) -> Result<Membership> {
        self.database.refuse_corrupt()?;
        let applied = self.database.consistent_index;
        let is_restored = self.read_log(applied)?.snapshots.contains(&(FIRST_TERM, applied));
        let members = match self.database.has_true_members {
            true => Members::of_database(&self.database)?,
            false => self.logged_members()?,
        };
        let restored = is_restored.then(|| self.database.hash()).transpose()?;
        Ok(Membership { members: members.current.into_values().collect(), restored })
    }

    fn logged_members(&self) -> Result<Members> {
        let replay = |mut members: Members, log: wal::Log| {
            log.member_changes.into_values().try_for_each(|change| members.apply(change))?;
            Ok(members)
        };
        // A crash can leave a file that the log does not record.
        for (term, index, path) in numbered_files(&self.dir.join(SNAP), ".snap")?.into_iter().rev() {
            let log = self.read_log(index)?;
            if log.snapshots.contains(&(term, index)) {
                return replay(Members::of_snap_file(&path).map_err(in_part(SNAP))?, log);
            }
        }
        let log = self.read_log(0)?;
        match log.snapshots.iter().all(|(_, index)| *index == 0) {
            true => replay(Members::default(), log),
            false => Err(damaged("member/snap lacks the *.snap file that its log records")),
        }
    }

    fn read_log(&self, after: u64) -> Result<wal::Log> {
        wal::read(&self.wal, after, self.applied).map_err(in_part(WAL))
    }
}

fn in_part(part: &str) -> impl FnOnce(EtcdDataError) -> EtcdDataError + '_ {
    move |error| match error {
        EtcdDataError::Io(error) => io::Error::new(error.kind(), format!("{part}: {error}")).into(),
        other => other,
    }
}
