//! The flags that name a source, and how the chosen keys are read from it.
//!
//! Invariant: keys are returned only after the source was read and verified up to their moment.

use std::path::{Path, PathBuf};

use clap::Args;
use tokio::sync::mpsc::channel;
use vaultdb_archive::read::{RestoreError, Source};
use vaultdb_archive::{Archive, Location};
use vaultdb_client::KeyDiff;
use vaultdb_kv::backup::{are_related, Piece, RestoreStep};
use vaultdb_kv::follow::{KeyChange, Put};
use vaultdb_kv::{unix_ms, Consistency, KeyBounds, Moment, Revision};

use super::spool::{SortedKeys, Spool};
use crate::commands::backup::{
    archive_access, avoid_damage, failed_at, read_backup, read_identities, Input, Place,
};
use crate::commands::moment::{parse_moment, target_of};
use crate::commands::output::{remark, show_key};
use crate::commands::progress;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate};

pub const SOURCE_HELP: &str =
    "SOURCE is a backup file, a snapshot or data directory of etcd, - for standard input, or an archive: \
                               s3://BUCKET/PREFIX or a directory";

/// As the value of `--cluster`, it accepts a source that names no cluster.
const ANY_CLUSTER: &str = "any";
const UNKNOWN_OWNER: &str =
    "the data of etcd have no cluster id, so it is not certain that they are from this cluster";

/// Where a state of the keys comes from.
#[derive(Debug, Clone)]
pub enum Origin {
    History(Moment),
    Saved(PathBuf),
}

/// A file whose name could be a moment needs a `./` before it.
pub fn parse_origin(text: &str) -> Result<Origin, String> {
    let path = Path::new(text);
    let is_source =
        || text.contains("://") || is_standard_stream(path) || locate(path).is_ok_and(|path| path.exists());
    match parse_moment(text) {
        Ok(moment) => Ok(Origin::History(moment)),
        Err(_) if is_source() => Ok(Origin::Saved(path.into())),
        Err(reason) => Err(format!("{reason}. Nor is there a backup with this name")),
    }
}

/// Reads the moment of `--to`, where a backup is a common mistake.
pub fn parse_target(text: &str) -> Result<Moment, String> {
    match parse_origin(text) {
        Ok(Origin::Saved(_)) => Err("expected a time or a revision; give a backup in --from".into()),
        _ => parse_moment(text),
    }
}

// The flags of the commands that read either a cluster or a source.
#[derive(Debug, Args)]
pub struct FromArgs {
    /// Read the state at this revision; with --from, use --to
    #[arg(long, value_name = "N")]
    pub revision: Option<Revision>,
    /// linearizable, lease or stale [default: the node's]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    /// Read a backup file, a snapshot of etcd or an archive, and no cluster
    #[arg(long, value_name = "SOURCE", conflicts_with_all = ["revision", "consistency"])]
    from: Option<PathBuf>,
    /// The moment to read from an archive [default: the newest]
    #[arg(long, value_name = "WHEN", value_parser = parse_target, requires = "from")]
    to: Option<Moment>,
    #[command(flatten)]
    archive: ArchiveArgs,
}

impl FromArgs {
    /// Returns `None` without `--from`.
    pub async fn read(&self, bounds: &KeyBounds) -> Result<Option<SortedKeys>, Failure> {
        let Some(source) = &self.from else { return Ok(None) };
        Ok(Some(self.archive.read(source, self.to, bounds).await?.into_keys()))
    }
}

#[derive(Debug, Args)]
pub struct ArchiveArgs {
    /// The private key of an encrypted archive, as age-keygen writes it; - is standard input
    #[arg(long, value_name = "FILE", requires = "from")]
    pub identity: Option<PathBuf>,
    /// The cluster whose backup is meant, if an archive has several, or if it is not this one
    #[arg(long = "cluster", value_name = "ID", requires = "from")]
    pub cluster_id: Option<String>,
    /// Use the credentials of this machine's cloud identity for S3
    #[arg(long, requires = "from")]
    pub backup_machine_credentials: bool,
}

pub struct SavedState {
    pub keys: SortedKeys,
    /// A snapshot of etcd has no cluster id.
    pub cluster_id: Option<String>,
    /// Whether the source has other moments, too.
    pub is_archive: bool,
    /// Why the keys may be damaged.
    pub warning: Option<String>,
}

impl SavedState {
    /// Prints the warning, for a command that only reads.
    pub fn into_keys(self) -> SortedKeys {
        self.warning.inspect(|warning| remark(warning));
        self.keys
    }
}

impl ArchiveArgs {
    pub async fn read(
        &self,
        source: &Path,
        to: Option<Moment>,
        bounds: &KeyBounds,
    ) -> Result<SavedState, Failure> {
        // A file ignores --identity, which may be meant for the other source of a diff.
        match Place::parse_source(source, &[("--to", to.is_some())]).map_err(Failure::usage)? {
            Place::File(file) => read_file(&file, bounds),
            Place::Archive(location) => self.read_archive(&location, to, bounds).await,
        }
    }

    /// Keys of another cluster are most likely a mistake, so they must be asked for. Returns a warning if the source cannot tell.
    pub fn check_owner(
        &self,
        saved: &SavedState,
        own_id: &str,
        current: &SortedKeys,
    ) -> Result<Option<String>, Failure> {
        let Some(id) = &saved.cluster_id else {
            return match self.cluster_id.as_deref() {
                Some(ANY_CLUSTER) => Ok(None),
                Some(_) => Err(Failure::usage(format!(
                    "the data of etcd have no cluster id, so --cluster can only be `{ANY_CLUSTER}`"
                ))),
                None => check_is_past(&saved.keys, current).map(|()| Some(UNKNOWN_OWNER.to_owned())),
            };
        };
        let is_named = self.cluster_id.as_ref().is_some_and(|named| named.to_lowercase().starts_with(id));
        match is_named || are_related(id, own_id) {
            true => Ok(None),
            false => Err(Failure::Other(format!(
                "the backup is of cluster {id}, but this is {own_id}: nothing was changed. To take its keys anyway, add --cluster {id}"
            ))),
        }
    }

    async fn read_archive(
        &self,
        location: &Location,
        to: Option<Moment>,
        bounds: &KeyBounds,
    ) -> Result<SavedState, Failure> {
        let mut source = self.choose(location, to).await?;
        avoid_damage(&mut source, async |source| replay(source, bounds).await).await?
    }

    /// Chooses the line of history that has a moment, by default the newest one.
    pub async fn choose(&self, location: &Location, to: Option<Moment>) -> Result<Source, Failure> {
        let identities = read_identities(self.identity.as_deref()).map_err(Failure::usage)?;
        let archive = Archive::open(location, archive_access(false, self.backup_machine_credentials))?;
        let _listing = progress::of_time("listing");
        Ok(Source::choose(archive, identities, self.cluster_id.as_deref(), target_of(to, unix_ms())).await?)
    }
}

/// A key that has not changed since the revision of a source must be the same there. If it is not, the source has another history.
fn check_is_past(saved: &SortedKeys, current: &SortedKeys) -> Result<(), Failure> {
    for change in current.changes_to(saved)? {
        let KeyDiff { key, before, .. } = change?;
        if before.is_some_and(|state| state.revision <= saved.revision) {
            return Err(Failure::Other(format!(
                "the source is not an earlier state of this cluster, because {} differs although it has not changed here after revision {}: nothing was changed. \
                 To take its keys anyway, add --cluster {ANY_CLUSTER}",
                show_key(&key),
                saved.revision
            )));
        }
    }
    Ok(())
}

/// Reads the chosen keys from an archive. Only the outer error is that of the archive.
async fn replay(
    source: &mut Source,
    bounds: &KeyBounds,
) -> Result<Result<SavedState, Failure>, RestoreError> {
    let plan = source.plan().await?;
    let progress = progress::of_total_bytes("reading", plan.bytes());
    let (sender, mut steps) = channel(1);
    let collect = async move {
        let mut reading = Reading::new(bounds);
        while let Some(step) = steps.recv().await {
            reading.take(step)?;
        }
        Ok::<_, Failure>(reading)
    };
    let (sent, reading) = tokio::join!(source.send(&plan, sender, |bytes| progress.inc(bytes)), collect);
    sent?;
    Ok(reading.and_then(|reading| Reading { revision: plan.revision, is_archive: true, ..reading }.finish()))
}

fn read_file(file: &Path, bounds: &KeyBounds) -> Result<SavedState, Failure> {
    let scratch_dir = std::env::temp_dir();
    let mut reading = Reading::new(bounds);
    match Input::open(file, &scratch_dir)? {
        (name, Input::Backup(input)) => {
            read_backup(name, input, "reading").try_for_each(|piece| reading.take_piece(piece?))?;
        }
        (name, Input::Etcd(database)) => {
            if !database.has_checksum {
                reading.warning = Some(format!(
                    "{} has no checksum, so damaged keys and values may go unnoticed",
                    name.display()
                ));
            }
            let _progress = progress::of_time("reading");
            let failed = failed_at(name);
            reading.revision = database.revision;
            let mut pieces = database.pieces_within(bounds, &scratch_dir).map_err(failed)?;
            pieces.try_for_each(|piece| reading.take_piece(piece.map_err(failed)?))?;
        }
    }
    reading.finish()
}

struct Reading {
    spool: Spool,
    revision: Revision,
    cluster_id: Option<String>,
    is_archive: bool,
    warning: Option<String>,
}

impl Reading {
    fn new(bounds: &KeyBounds) -> Self {
        Self { spool: Spool::new(bounds), revision: 0, cluster_id: None, is_archive: false, warning: None }
    }

    fn take(&mut self, step: RestoreStep) -> Result<(), Failure> {
        match step {
            RestoreStep::Backup(piece) => self.take_piece(piece),
            RestoreStep::Changes(changes) => {
                changes.into_iter().try_for_each(|(KeyChange { key, revision, put }, _)| {
                    let state = |Put { value, created, version, lease }| vaultdb_client::Versioned {
                        value,
                        revision,
                        created,
                        version,
                        lease: lease.id(),
                    };
                    self.spool.set(key.as_bytes(), put.map(state))
                })
            }
            RestoreStep::Credentials(_)
            | RestoreStep::FromArchive
            | RestoreStep::Leases(_)
            | RestoreStep::SegmentEnd
            | RestoreStep::Complete => Ok(()),
        }
    }

    fn take_piece(&mut self, piece: Piece) -> Result<(), Failure> {
        match piece {
            // An undo would take its lack of keys for a state, and delete them all.
            Piece::Header(header) if header.has_only_credentials() => {
                return Err(Failure::Other(
                    "the file has only credentials, and no keys: give a full backup, or the whole archive"
                        .into(),
                ));
            }
            Piece::Header(header) => {
                self.revision = header.revision;
                self.cluster_id = Some(header.cluster_id);
            }
            Piece::Block(records) => {
                for (key, state, _) in records {
                    self.spool.set(key.as_bytes(), Some(state.into()))?;
                }
            }
            Piece::Credentials(_) | Piece::Leases(_) | Piece::End(_) => {}
        }
        Ok(())
    }

    fn finish(self) -> Result<SavedState, Failure> {
        let keys = self.spool.finish(self.revision)?;
        Ok(SavedState {
            keys,
            cluster_id: self.cluster_id,
            is_archive: self.is_archive,
            warning: self.warning,
        })
    }
}
