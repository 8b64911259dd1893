//! The names of objects (docs/internals/archive-format.md). They are all that a node knows of its archive, since it has no private key.
//!
//! Invariant: within a folder, names sort by revision, and a name is accepted only if this code would write exactly it.

use std::fmt;

use vaultdb_kv::backup::BackupHeader;
use vaultdb_kv::Revision;

const ENCRYPTED: &str = ".age";

/// A full backup or a segment of changes. Displayed as its name below the folder of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// The revision of a full backup, or the last one of a segment.
    pub revision: Revision,
    /// Unix time at which a full backup began, or of the last change of a segment.
    pub time_ms: u64,
    pub kind: Kind,
    pub is_encrypted: bool,
    /// Its size in the store, which is not part of the name. 0 until it is stored.
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `mark`: see [`BackupHeader::mark`].
    Full { mark: Option<u64> },
    /// Has all changes after the revision `after`. Their times begin at `first_ms` and never fall.
    Segment { after: Revision, first_ms: u64 },
    /// One state of the tokens and users. No catalog has these.
    Credentials { number: u32, log_index: u64, digest: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Folder {
    Full,
    Changes,
    Credentials,
}

impl Folder {
    pub fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Changes => "changes",
            Self::Credentials => "credentials",
        }
    }

    /// Sorts before the names from this revision on, and after all earlier ones.
    pub fn offset(self, revision: Revision) -> String {
        format!("{}/{revision:020}", self.name())
    }
}

impl Object {
    pub(crate) fn of_backup(header: &BackupHeader) -> Self {
        let kind = Kind::Full { mark: header.mark };
        Self { revision: header.revision, time_ms: header.created_ms, kind, is_encrypted: false, bytes: 0 }
    }

    /// `None` for anything that VaultDB does not write.
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let (numbers, _) = name.split_once('/')?.1.split_once('.')?;
        let numbers: Vec<u64> = numbers.split('-').map(|text| text.parse().ok()).collect::<Option<_>>()?;
        let (revision, time_ms, kind) = match numbers[..] {
            [revision, time_ms] => (revision, time_ms, Kind::Full { mark: None }),
            [revision, time_ms, mark] => (revision, time_ms, Kind::Full { mark: Some(mark) }),
            [revision, time_ms, after, first_ms] if after < revision && first_ms <= time_ms => {
                (revision, time_ms, Kind::Segment { after, first_ms })
            }
            [revision, time_ms, number, log_index, digest] => {
                (revision, time_ms, Kind::Credentials { number: number.try_into().ok()?, log_index, digest })
            }
            _ => return None,
        };
        let object = Self { revision, time_ms, kind, is_encrypted: name.ends_with(ENCRYPTED), bytes };
        (object.to_string() == name && revision < Revision::MAX).then_some(object)
    }

    pub fn is_full(&self) -> bool {
        matches!(self.kind, Kind::Full { .. })
    }

    /// The mark of its revision, as far as the name tells. That of a segment is right if the revision has changes.
    pub(crate) fn mark(&self) -> Option<u64> {
        match self.kind {
            Kind::Full { mark } => mark,
            Kind::Segment { .. } => Some(self.time_ms),
            Kind::Credentials { .. } => None,
        }
    }

    /// The revision and time at which it begins. A full backup begins where it ends.
    pub(crate) fn beginning(&self) -> (Revision, u64) {
        match self.kind {
            Kind::Full { .. } | Kind::Credentials { .. } => (self.revision, self.time_ms),
            Kind::Segment { after, first_ms } => (after, first_ms),
        }
    }

    pub(crate) fn folder(&self) -> Folder {
        match self.kind {
            Kind::Full { .. } => Folder::Full,
            Kind::Credentials { .. } => Folder::Credentials,
            Kind::Segment { .. } => Folder::Changes,
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.folder().offset(self.revision), self.time_ms)?;
        match self.kind {
            Kind::Full { mark: None } => f.write_str(".backup")?,
            Kind::Full { mark: Some(mark) } => write!(f, "-{mark}.backup")?,
            Kind::Credentials { number, log_index, digest } => {
                write!(f, "-{number}-{log_index}-{digest}.credentials")?
            }
            Kind::Segment { after, first_ms } => write!(f, "-{after}-{first_ms}.segment")?,
        }
        f.write_str(if self.is_encrypted { ENCRYPTED } else { "" })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn full(revision: Revision, time_ms: u64) -> Object {
        Object { revision, time_ms, kind: Kind::Full { mark: None }, is_encrypted: false, bytes: 1 }
    }

    pub fn segment([after, revision]: [Revision; 2], [first_ms, time_ms]: [u64; 2]) -> Object {
        Object { kind: Kind::Segment { after, first_ms }, ..full(revision, time_ms) }
    }

    #[test]
    fn names_are_pinned() {
        for (object, name) in [
            (full(7, 1_000), "full/00000000000000000007-1000.backup"),
            (
                Object { kind: Kind::Full { mark: Some(900) }, ..full(7, 1_000) },
                "full/00000000000000000007-1000-900.backup",
            ),
            (
                Object { is_encrypted: true, ..segment([7, 12], [1_001, 1_002]) },
                "changes/00000000000000000012-1002-7-1001.segment.age",
            ),
        ] {
            assert_eq!((object.to_string().as_str(), Object::parse(name, 1)), (name, Some(object)));
        }
    }

    #[test]
    fn other_names_are_not_ours() {
        for name in [
            "full/7-1000.backup",
            "full/00000000000000000007-+1000.backup",
            "full/00000000000000000007-1000.backup.copy",
            "full/old/00000000000000000007-1000.backup",
            "full/18446744073709551615-1000.backup",
            "changes/00000000000000000007-1000.backup",
            "changes/00000000000000000007-1002-7-1001.segment",
            "changes/00000000000000000012-1000-7-1001.segment",
            "notes.txt",
        ] {
            assert_eq!(Object::parse(name, 1), None, "{name}");
        }
    }
}
