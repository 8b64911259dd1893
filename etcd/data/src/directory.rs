//! The data directory of an etcd that has stopped, or that `etcdutl snapshot restore` has created.

use std::fs::File;
use std::io;
use std::path::Path;

use serde::Deserialize;

use crate::database::Database;
use crate::error::{damaged, EtcdDataError, Result};
use crate::schema::MEMBERS;
use crate::wal::{self, Identity};

const DATABASE: &str = "member/snap/db";
const WAL: &str = "member/wal";
/// Of all members together, each of which takes about 200.
const MEMBER_BYTES_MAX: usize = 256 << 10;

pub fn is_data_directory(dir: &Path) -> bool {
    [DATABASE, WAL].iter().any(|part| dir.join(part).exists())
}

#[derive(Debug)]
pub struct DataDirectory {
    /// It is not among the members if it was removed.
    pub member_id: u64,
    pub cluster_id: u64,
    pub members: Vec<Member>,
    pub database: Database,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Member {
    pub id: u64,
    /// Empty if it has never started.
    #[serde(default)]
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    pub is_learner: bool,
}

impl DataDirectory {
    /// # Errors
    /// Also if an etcd runs on it, or if its log has changes that its database lacks.
    pub fn open(dir: &Path) -> Result<Self> {
        let database = File::open(dir.join(DATABASE)).map_err(Into::into).and_then(Database::open);
        let database = database.map_err(in_part(DATABASE))?;
        let Identity { member_id, cluster_id } =
            wal::check(&dir.join(WAL), database.consistent_index).map_err(in_part(WAL))?;
        let (mut members, mut bytes) = (Vec::new(), 0);
        database.file.scan(MEMBERS, |_, json| {
            bytes += json.len();
            let member = (bytes <= MEMBER_BYTES_MAX).then(|| serde_json::from_slice(&json).ok()).flatten();
            members.push(member.ok_or_else(|| damaged("its members are malformed"))?);
            Ok(())
        })?;
        Ok(Self { member_id, cluster_id, members, database })
    }
}

fn in_part(part: &str) -> impl FnOnce(EtcdDataError) -> EtcdDataError + '_ {
    move |error| match error {
        EtcdDataError::Io(error) => io::Error::new(error.kind(), format!("{part}: {error}")).into(),
        other => other,
    }
}
