//! Adds a backup that a client downloads to an archive, as a full backup like those of the leader.
//!
//! Invariant: the object appears only if all of it was verified.

use bytes::{Bytes, BytesMut};
use vaultdb_kv::backup::{BackupDecoder, BackupHeader, BackupSummary, DecodeError, Piece};

use super::objects::not_decoded;
use crate::encryption::Recipients;
use crate::error::ArchiveError;
use crate::line::{folder_of, lines_among};
use crate::object::{Folder, Object};
use crate::store::{Access, Archive, Location, ObjectWriter};

#[derive(Debug)]
pub struct Saved {
    pub url: String,
    pub header: BackupHeader,
    pub summary: BackupSummary,
}

struct Upload {
    archive: Archive,
    folder: String,
    header: BackupHeader,
    writer: ObjectWriter,
}

pub struct Saving {
    location: Location,
    access: Access,
    recipients: Recipients,
    expected_bytes: u64,
    decoder: BackupDecoder,
    undecoded: BytesMut,
    /// Decoded, but not written: the name of the object is in the header.
    unwritten: Vec<Bytes>,
    upload: Option<Upload>,
    summary: Option<BackupSummary>,
}

impl Saving {
    /// Touches the archive only when the header has come. `expected_bytes` may be 0, unless the backup has tens of gigabytes.
    pub fn new(location: Location, access: Access, recipients: Recipients, expected_bytes: u64) -> Self {
        let (decoder, undecoded, unwritten, upload, summary) = Default::default();
        Self { location, access, recipients, expected_bytes, decoder, undecoded, unwritten, upload, summary }
    }

    /// Takes the next bytes of the backup.
    ///
    /// # Errors
    /// [`ArchiveError`]; also for the archive of another cluster.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.undecoded.extend_from_slice(bytes);
        while (1..=self.undecoded.len()).contains(&self.decoder.wants()) {
            let part = self.undecoded.split_to(self.decoder.wants()).freeze();
            match self.decoder.take(&part).map_err(damaged)? {
                Some(Piece::Header(header)) => self.upload = Some(self.begin(header).await?),
                Some(Piece::End(summary)) => self.summary = Some(summary),
                _ => {}
            }
            self.unwritten.push(part);
            if let Some(Upload { writer, .. }) = &mut self.upload {
                writer.write(self.unwritten.drain(..)).await?;
            }
        }
        match self.summary.is_some() && !self.undecoded.is_empty() {
            true => Err(damaged(self.decoder.cut_off(0).into())),
            false => Ok(()),
        }
    }

    async fn begin(&mut self, header: BackupHeader) -> Result<Upload, ArchiveError> {
        let archive = Archive::open(&self.location, self.access)?;
        archive.check_owner(&header.cluster_id).await?;
        let (folders, mut newest) = (archive.cluster_folders().await?, None);
        for id in &folders {
            newest = newest.max(archive.list(id, Folder::Full, 0).await?.pop());
        }
        if self.recipients.is_empty() && newest.is_some_and(|full| full.is_encrypted) {
            return Err(ArchiveError::Setting(format!(
                "the backups in {} are encrypted: give the public key with --backup-recipient",
                self.location
            )));
        }
        let folder = folder_for(&archive, &folders, &header).await?;
        let object = Object { bytes: self.expected_bytes, ..Object::of_backup(&header) };
        let writer = ObjectWriter::begin(&archive, &folder, object, &self.recipients);
        Ok(Upload { archive, folder, header, writer })
    }

    /// # Errors
    /// [`ArchiveError`]; also if the backup is incomplete.
    pub async fn finish(self) -> Result<Saved, ArchiveError> {
        let (Some(Upload { archive, folder, header, writer }), Some(summary)) = (self.upload, self.summary)
        else {
            return Err(damaged(self.decoder.cut_off(self.undecoded.len()).into()));
        };
        Ok(Saved { url: archive.url(&folder, &writer.finish().await?), header, summary })
    }
}

/// That of the cluster's last line, or of a new one if the backup shows that the cluster has left it.
async fn folder_for(
    archive: &Archive,
    folders: &[String],
    header: &BackupHeader,
) -> Result<String, ArchiveError> {
    let line = lines_among(folders, &header.cluster_id).pop().unwrap_or(1);
    let folder = folder_of(&header.cluster_id, line);
    let Some(mark @ 1..) = header.mark else { return Ok(folder) };
    // A later revision alone tells nothing: the backup may be from a node that lags.
    let contradicts = |object: &Object| match object.mark().filter(|other| *other > 0) {
        Some(other) if object.revision == header.revision => other != mark,
        other => other.unwrap_or(object.time_ms) < mark,
    };
    for kind in [Folder::Full, Folder::Changes] {
        if archive.list(&folder, kind, header.revision).await?.iter().any(contradicts) {
            return Ok(folder_of(&header.cluster_id, line + 1));
        }
    }
    Ok(folder)
}

fn damaged(error: DecodeError) -> ArchiveError {
    not_decoded("the node's backup", error)
}
