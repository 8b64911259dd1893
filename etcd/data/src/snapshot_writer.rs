//! Converts a backup into a snapshot of an etcd that has compacted its history at the backup's revision.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use prost::Message;
use vaultdb_kv::backup::{decode_records, BackupHeader, Piece, Record};
use vaultdb_kv::{BlobId, LeaseId, OmittedBlob, Page, Revision, Ttl, Versioned};

use crate::auth::Auth;
use crate::bbolt::{write_file, Builder};
use crate::changes::{Changes, ReadBlobs};
use crate::error::{refused, EtcdDataError, Result};
use crate::hashed_output::write_hashed;
use crate::schema::{
    Position, StoredLease, COMPACTIONS, CONSISTENT_INDEX, LEASES, META, OF_THE_CLUSTER, TERM, VOTERS,
};

/// How much larger a key is in the snapshot than in the temporary file.
const ELEMENT_EXTRA_BYTES: u64 = 17;

pub struct SnapshotWriter {
    header: Option<BackupHeader>,
    auth: Auth,
    /// Whether the cluster of the backup demanded credentials.
    was_secure: bool,
    tokens: usize,
    /// The leases, sorted by their ids as unsigned numbers, which is etcd's order.
    leases: BTreeMap<u64, Ttl>,
    changes: Changes,
    keys: u64,
    newest_change: Revision,
}

/// What a snapshot has.
#[derive(Debug)]
pub struct Written {
    pub header: BackupHeader,
    pub keys: u64,
    pub auth: Auth,
    /// The number of tokens that were left out, because etcd has nothing like them.
    pub omitted_tokens: usize,
}

impl SnapshotWriter {
    /// Creates a writer. The keys wait in a temporary file, which may grow to `scratch_bytes_max`. Credentials in the backup replace
    /// `auth`.
    ///
    /// # Errors
    /// Fails if that file cannot be created.
    pub fn new(scratch_dir: &Path, scratch_bytes_max: u64, auth: Auth) -> Result<Self> {
        let changes = Changes::new(scratch_dir, scratch_bytes_max)?;
        Ok(Self {
            header: None,
            auth,
            was_secure: false,
            tokens: 0,
            leases: BTreeMap::new(),
            changes,
            keys: 0,
            newest_change: 1,
        })
    }

    /// Takes the next piece of the backup.
    ///
    /// # Errors
    /// Fails if the temporary file fails, or if the credentials are sealed or unreadable.
    pub fn add(&mut self, piece: Piece) -> Result<()> {
        match piece {
            Piece::Header(header) => {
                self.was_secure = header.omits_credentials();
                self.header = Some(header);
            }
            Piece::Credentials(saved) => {
                let sealed = "etcd's format cannot seal the hashes of passwords: use an admin's token, or --without-credentials";
                let all = saved.open(None).map_err(unreadable)?.ok_or_else(|| refused(sealed))?;
                self.was_secure = saved.were_required();
                self.auth = Auth::new(all.users().clone(), self.was_secure);
                self.tokens = all.counts()[0];
            }
            Piece::Leases(leases) => {
                self.leases.extend(leases.iter().map(|lease| (bits(lease.terms.id), lease.terms.ttl)));
            }
            Piece::Block(records) => {
                for record in records {
                    self.add_record(record, None)?;
                }
            }
            Piece::End(_) => {}
        }
        Ok(())
    }

    /// Returns whether the pieces so far are of a secure cluster, while the snapshot would let anyone in.
    pub fn loses_auth(&self) -> bool {
        self.was_secure && !self.auth.is_enabled
    }

    /// Takes the next page of a listing of a node, which may have left out large values.
    ///
    /// # Errors
    /// Fails if the page cannot be decoded, or if the temporary file fails.
    pub fn add_page(&mut self, page: Page) -> Result<()> {
        let mut blobs = page.blobs.into_iter().peekable();
        for (item, record) in decode_records(page.body.into()).map_err(unreadable)?.into_iter().enumerate() {
            self.add_record(record, blobs.next_if(|blob| blob.item == item))?;
        }
        Ok(())
    }

    fn add_record(&mut self, record: Record, blob: Option<OmittedBlob>) -> io::Result<()> {
        let Versioned { revision, lease, .. } = record.1;
        if let Some(id) = lease {
            // A lease that is missing was ending when the backup was made. Without it, etcd would keep the key for ever.
            self.leases.entry(bits(id)).or_insert(Ttl::MIN);
        }
        self.newest_change = self.newest_change.max(revision);
        self.keys += 1;
        self.changes.add(record, blob)
    }

    /// Returns roughly how large the snapshot will be.
    pub fn estimated_bytes(&self) -> u64 {
        self.changes.bytes() + self.keys * ELEMENT_EXTRA_BYTES
    }

    /// Writes the snapshot and then its SHA-256. The caller must have added all pieces of the backup, and no page.
    ///
    /// # Errors
    /// Fails if the temporary file or `out` fails.
    pub fn finish(self, out: impl Write + Send) -> Result<Written> {
        let read_no_blobs = |ids: &[BlobId]| {
            assert!(ids.is_empty(), "the pieces of a backup have all their values");
            Ok(Vec::new())
        };
        self.finish_with(out, &read_no_blobs)
    }

    /// Like [`SnapshotWriter::finish`], after pages were added.
    ///
    /// # Errors
    /// Fails if the temporary file, `out` or `read_blobs` fails.
    pub fn finish_with(self, out: impl Write + Send, read_blobs: ReadBlobs<'_>) -> Result<Written> {
        let Self { header, auth, tokens, leases, mut changes, keys, newest_change, .. } = self;
        let header = header.expect("a backup begins with its header");
        if newest_change < header.revision {
            // etcdutl takes the last change for the revision, in `snapshot status` and for `--bump-revision`.
            changes.mark(header.revision)?;
        }
        let changes = changes.sort()?;
        let fill = |file: &mut Builder<'_>| {
            changes.write(file, read_blobs)?;
            write_leases(file, &leases)?;
            write_meta(file, &header)?;
            auth.write(file)
        };
        write_hashed(out, |out| write_file(out, fill))?;
        Ok(Written { header, keys, auth, omitted_tokens: tokens })
    }
}

fn unreadable(damage: impl std::fmt::Display) -> EtcdDataError {
    refused(format!("the backup cannot be read: {damage}"))
}

fn bits(id: LeaseId) -> u64 {
    id.get().cast_unsigned()
}

fn write_leases(file: &mut Builder<'_>, leases: &BTreeMap<u64, Ttl>) -> io::Result<()> {
    let entries = leases.iter().map(|(id, ttl)| {
        let lease = StoredLease { id: id.cast_signed(), ttl_s: ttl.seconds().cast_signed(), remaining_s: 0 };
        Ok((id.to_be_bytes().into(), lease.encode_to_vec()))
    });
    file.bucket(LEASES, entries)
}

fn write_meta(file: &mut Builder<'_>, header: &BackupHeader) -> io::Result<()> {
    let compacted = Position { revision: header.revision, index: 0, is_delete: false }.encode();
    let mut meta = BTreeMap::from(COMPACTIONS.map(|name| (name, compacted.clone())));
    meta.insert(CONSISTENT_INDEX, header.log_index.to_be_bytes().into());
    // A restored etcd ignores the old term and voters, but 3.6 recognizes the files of 3.5 by them.
    meta.insert(TERM, header.term.to_be_bytes().into());
    meta.insert(VOTERS, br#"{"voters":[1]}"#.into());
    file.bucket(META, meta.into_iter().map(|(name, value)| Ok((name.into(), value))))?;
    OF_THE_CLUSTER.into_iter().try_for_each(|name| file.bucket(name, []))
}
