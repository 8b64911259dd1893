//! Why a moment cannot be restored, and which one can.

use std::fmt;

use super::words::time;
use crate::catalog::Unrestorable;
use crate::error::ArchiveError;
use crate::object::Object;

/// What to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Newest,
    Revision(vaultdb_kv::Revision),
    Time { unix_ms: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{location} has no backup: give the same URL as in --backup-to")]
    Empty { location: String },
    #[error(
        "{location} is one file, not an archive: give the URL of its archive, or read the file from standard input, as in \
         `aws s3 cp {location} - | vaultdb backup verify -`"
    )]
    OneObject { location: String },
    #[error("the archive has nothing of cluster {asked}, only of {}", found.join(", "))]
    OtherCluster { asked: String, found: Vec<String> },
    #[error("several timelines may have {target}, and the archive does not tell which one you mean. Pass one of:\n{}", found.join("\n"))]
    SeveralClusters { target: Target, found: Vec<String> },
    #[error("cannot restore {target} of cluster {cluster_id}: {}", explain(reason))]
    Outside { target: Target, cluster_id: String, reason: Unrestorable },
    /// Other objects may lead to the same moment: see [`Source::avoid`](super::Source::avoid).
    #[error("{cause}")]
    Unreadable { object: Object, cause: ArchiveError },
    /// `rest` tells what remains without the object.
    #[error("{cause}. {}", suggest(rest))]
    Lost { cause: ArchiveError, rest: Unrestorable },
    #[error(
        "cannot restore the tokens, users and roles: {0}. Run `vaultdb restore` with --without-credentials, or with \
         --old-credentials and another moment"
    )]
    Credentials(String),
    #[error(
        "the later timeline {later} has other tokens, users or roles, or unreadable ones, so some may have been revoked there: restore \
         that timeline with --cluster, or run `vaultdb restore` with --newest-credentials to take those of this one"
    )]
    LaterCredentials { later: String },
}

impl RestoreError {
    /// Tells the faults of one object from those of the store or the key.
    pub(super) fn of(object: Object) -> impl Fn(ArchiveError) -> Self + Copy {
        move |cause| match cause {
            ArchiveError::Missing { .. } | ArchiveError::Damaged { .. } => Self::Unreadable { object, cause },
            _ => cause.into(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("the newest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time { unix_ms } => write!(f, "the state at {}", time(*unix_ms)),
        }
    }
}

fn explain(reason: &Unrestorable) -> String {
    let cause = match reason {
        Unrestorable::Empty => return "it has no full backup".into(),
        Unrestorable::TooOld(_) => "that is outside the retention, or before the first full backup".into(),
        Unrestorable::TooNew(_) => "no later change is archived".into(),
        Unrestorable::InGap(gap) => format!("there is a gap {gap}"),
        Unrestorable::Ambiguous(_) => {
            "the leader's clock was set back, so it may have been wrong at that time".into()
        }
    };
    format!("{cause}. {}", suggest(reason))
}

fn suggest(reason: &Unrestorable) -> String {
    let (which, point) = match reason {
        Unrestorable::Empty => return "There is no other full backup".into(),
        Unrestorable::Ambiguous([first, last]) => {
            let other = if first == last { String::new() } else { format!(" or --to {last}") };
            return format!("To use that clock anyway, pass --to {first}{other}");
        }
        Unrestorable::TooOld(oldest) => ("oldest moment", oldest),
        Unrestorable::TooNew(newest) => ("latest moment", newest),
        Unrestorable::InGap(gap) => ("latest moment before it", &gap.after),
    };
    format!("The {which} that can still be restored is {point}: pass --to {}", point.revision)
}
