//! Saves a backup into an archive, and lists and verifies archives.

use std::path::{absolute, Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::timeout;
use vaultdb_archive::read::{list_clusters, verify, ArchivedCluster, RestoreError, Saved, Saving, Target};
use vaultdb_archive::{wait_for_discards, Access, Archive, ArchiveError, Identities, Location, Recipients};

use super::download::Nodes;
use super::file::describe;
use super::listing;
use crate::commands::output::{print, remark, Output};
use crate::commands::progress;
use crate::commands::signals::{exit_by, Signals, ENDING_SIGNALS};
use crate::failure::Failure;

/// A node may end a download that is not read for this long.
const STALL: Duration = Duration::from_secs(5);
const DOWNLOADS_MAX: u32 = 3;
const DISCARD_WAIT_MAX: Duration = Duration::from_secs(10);

/// An archive, or one of its clusters.
#[derive(Debug)]
pub struct Selection {
    pub location: Location,
    pub access: Access,
    pub cluster_id: Option<String>,
}

impl Selection {
    async fn list(&self) -> Result<(Archive, Vec<ArchivedCluster>), Failure> {
        let _progress = progress::of_time("listing");
        let archive = Archive::open(&self.location, self.access)?;
        let clusters = list_clusters(&archive, self.cluster_id.as_deref()).await?;
        Ok((archive, clusters))
    }
}

pub async fn save(
    location: Location,
    access: Access,
    recipients: Recipients,
    nodes: &Nodes,
) -> Result<(), Failure> {
    if nodes.backup_to().await.is_some_and(|own| is_same_place(&own, &location)) {
        check_begun(&location, access).await?;
    }
    let mut signals = Signals::catch(ENDING_SIGNALS, []).map_err(Failure::other)?;
    let saved = tokio::select! {
        saved = upload(location, access, recipients, nodes) => Ok(saved),
        signal = signals.next() => Err(signal),
    };
    // If the store does not respond, the parts of a failed upload have to stay.
    let _ = timeout(DISCARD_WAIT_MAX, wait_for_discards()).await;
    saved.unwrap_or_else(|signal| exit_by(signal))
}

fn is_same_place(url: &str, location: &Location) -> bool {
    match (Location::parse(url), location) {
        (Ok(Location::Directory(own)), Location::Directory(given)) => resolve(&own) == resolve(given),
        (own, _) => own.as_ref() == Ok(location),
    }
}

/// Resolves the links in the part of a path that exists.
fn resolve(path: &Path) -> Option<PathBuf> {
    let path = absolute(path).ok()?;
    path.ancestors().find_map(|start| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?)))
}

/// Only a cluster begins its own archive. It would take a backup of ours for the return of an archive that has vanished.
async fn check_begun(location: &Location, access: Access) -> Result<(), Failure> {
    let has_directory = !matches!(location, Location::Directory(path) if !path.exists());
    if has_directory {
        match list_clusters(&Archive::open(location, access)?, None).await {
            Ok(lines) if lines.iter().any(|line| line.catalog.newest().is_some()) => return Ok(()),
            Ok(_) | Err(RestoreError::Empty { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::Other(format!(
        "{location} is the cluster's own archive, and has no full backup: if it has vanished, bring it back, or save to another place"
    )))
}

async fn upload(
    location: Location,
    access: Access,
    recipients: Recipients,
    nodes: &Nodes,
) -> Result<(), Failure> {
    // Only an upload to S3 needs the size in advance, to choose the size of its parts.
    let data_bytes = match location {
        Location::S3 { .. } => nodes.data_bytes().await,
        Location::Directory(_) => 0,
    };
    let mut downloads = 1;
    let saving = loop {
        let mut saving = Saving::new(location.clone(), access, recipients.clone(), data_bytes);
        let mut has_stalled = false;
        let downloaded = nodes.download(async |piece| {
            let began = Instant::now();
            let written = saving.write(&piece).await;
            has_stalled = written.is_ok() && (has_stalled || began.elapsed() >= STALL);
            Ok(written?)
        });
        match downloaded.await {
            Ok(()) => break saving,
            Err(_) if has_stalled && downloads < DOWNLOADS_MAX => {
                remark("the node has ended the download, which had to wait for the archive: beginning again");
                downloads += 1;
            }
            Err(failure) => return Err(failure),
        }
    };
    let Saved { url, header, summary } = saving.finish().await?;
    print(format!("{url} is saved\n{}\n", describe(&header, &summary).join("\n")))
}

pub async fn list(selection: &Selection, output: Output) -> Result<(), Failure> {
    let (archive, clusters) = selection.list().await?;
    output.print(&listing::text(&clusters), &listing::json(&archive, &clusters))
}

/// A gap that a full backup has closed is no failure: an outage of the store leaves one, and nothing can fill it.
pub async fn check(selection: &Selection, identities: &Identities) -> Result<(), Failure> {
    let (archive, listed) = selection.list().await?;
    let objects = listed.iter().flat_map(|cluster| cluster.catalog.objects());
    let progress = progress::of_total_bytes("verifying", objects.map(|object| object.bytes).sum());
    let mut clusters = Vec::new();
    let mut damage = Vec::new();
    for cluster in listed {
        let verified = verify(&archive, identities, cluster, |bytes| progress.inc(bytes)).await?;
        clusters.push(verified.cluster);
        damage.extend(verified.damage);
    }
    drop(progress);
    let location = &selection.location;
    let listing = listing::text(&clusters);
    let failure = match clusters.iter().rev().find_map(|cluster| cluster.require(Target::Newest).err()) {
        Some(error) => error.to_string(),
        None if damage.is_empty() => return print(format!("{location} is intact\n{listing}\n")),
        None => format!("{location} is damaged: the list shows what can still be restored"),
    };
    print(format!("{listing}\n"))?;
    for error in damage {
        remark(&error.to_string());
    }
    Err(Failure::Other(failure))
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Setting(reason) => Failure::usage(reason),
            _ => Failure::Other(error.to_string()),
        }
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Archive(ArchiveError::NeedsKey { .. } | ArchiveError::WrongKey { .. })
            | RestoreError::SeveralClusters { .. }
            | RestoreError::Outside { .. }
            | RestoreError::Lost { .. } => Failure::ArchiveChoice(error.to_string()),
            _ => Failure::other(error),
        }
    }
}
