//! Why the archive cannot be read or written. No message contains a credential.

/// `object` is a URL or a path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// A setting, a key or the environment is wrong. Nothing was sent.
    #[error("{0}")]
    Setting(String),
    /// A write or a delete may have happened all the same.
    #[error("cannot {action} {location}: {cause}")]
    Store { action: &'static str, location: String, cause: String },
    #[error("{location} is the archive of another cluster, {owner}: restore from it, or back up to another location")]
    OtherCluster { location: String, owner: String },
    #[error(
        "the archive in {location} has vanished, so nothing is uploaded: mount its share or bring its objects back, or begin a new \
         archive in an existing bucket or directory with `vaultdb config set backup_to {location}`"
    )]
    Vanished { location: String },
    #[error("{object} is missing")]
    Missing { object: String },
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error(
        "{first} and {second} belong to two timelines, which differ at revision {revision}, because the cluster's disks were rolled back \
         or copied: move the object that you do not want out of the archive"
    )]
    TwoHistories { first: String, second: String, revision: vaultdb_kv::Revision },
    #[error("{object} has format {found}, and this release reads only format {known}: use a newer release")]
    UnknownFormat { object: String, found: u8, known: u8 },
    #[error("{object} is encrypted: name the file with its private key in --identity")]
    NeedsKey { object: String },
    #[error("{object} is encrypted for a key that is not in --identity")]
    WrongKey { object: String },
}
