//! Converts a backup into a snapshot of an etcd that has compacted its history at the backup's revision.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::mem::take;
use std::path::Path;

use prost::Message;
use sha2::{Digest, Sha256};
use vaultdb_kv::backup::{BackupDecoder, BackupHeader, Piece, Record};
use vaultdb_kv::{LeaseId, Revision, Ttl, Versioned};

use crate::auth::Auth;
use crate::bbolt::{write_file, Builder};
use crate::error::{refused, EtcdDataError, Result};
use crate::schema::{
    KeyValue, Position, StoredLease, COMPACTIONS, CONSISTENT_INDEX, KEYS, LEASES, META, OF_THE_CLUSTER, TERM,
    VOTERS,
};
use crate::sort::{Sorted, Sorter};

const BUFFER_BYTES: usize = 64 << 10;

pub struct SnapshotWriter {
    decoder: BackupDecoder,
    /// Less than the decoder wants.
    pending: Vec<u8>,
    header: Option<BackupHeader>,
    auth: Auth,
    tokens: usize,
    /// By the bits of the id, which is etcd's order.
    leases: BTreeMap<u64, Ttl>,
    /// By revision.
    changes: Sorter,
    keys: u64,
    newest_change: Revision,
}

/// What a snapshot has.
#[derive(Debug)]
pub struct Written {
    pub header: BackupHeader,
    pub keys: u64,
    pub auth: Auth,
    /// etcd has nothing like them.
    pub omitted_tokens: usize,
}

impl SnapshotWriter {
    /// The keys wait in a temporary file, which may grow to `scratch_bytes_max`. Credentials in the backup replace `auth`.
    ///
    /// # Errors
    /// If that file cannot be created.
    pub fn new(scratch_dir: &Path, scratch_bytes_max: u64, auth: Auth) -> Result<Self> {
        let changes = Sorter::new(scratch_dir, scratch_bytes_max)?;
        let (decoder, pending, leases) = Default::default();
        Ok(Self {
            decoder,
            pending,
            header: None,
            auth,
            tokens: 0,
            leases,
            changes,
            keys: 0,
            newest_change: 1,
        })
    }

    /// Takes the next bytes of the backup.
    ///
    /// # Errors
    /// Also if its credentials are sealed.
    pub fn add(&mut self, mut backup: &[u8]) -> Result<()> {
        while !backup.is_empty() {
            let wanted = self.decoder.wants();
            if wanted == 0 {
                return Err(unreadable(self.decoder.cut_off(0)));
            }
            let part;
            (part, backup) = backup.split_at(backup.len().min(wanted - self.pending.len()));
            self.pending.extend_from_slice(part);
            if self.pending.len() == wanted {
                let piece = self.decoder.take(&take(&mut self.pending)).map_err(unreadable)?;
                piece.map_or(Ok(()), |piece| self.add_piece(piece))?;
            }
        }
        Ok(())
    }

    fn add_piece(&mut self, piece: Piece) -> Result<()> {
        match piece {
            Piece::Header(header) => self.header = Some(header),
            Piece::Credentials(saved) => {
                let sealed = "etcd's format cannot seal the hashes of passwords: use an admin's token, or --without-credentials";
                let all = saved.open(None).map_err(unreadable)?.ok_or_else(|| refused(sealed))?;
                (self.auth, self.tokens) =
                    (Auth::new(all.users().clone(), saved.were_required()), all.counts()[0]);
            }
            Piece::Leases(leases) => {
                self.leases.extend(leases.iter().map(|lease| (bits(lease.terms.id), lease.terms.ttl)));
            }
            Piece::Block(records) => records.into_iter().try_for_each(|record| self.add_record(record))?,
            Piece::End(summary) => self.keys = summary.keys,
        }
        Ok(())
    }

    fn add_record(&mut self, (key, stored): Record) -> io::Result<()> {
        let Versioned { value, revision, created, version, lease } = stored;
        if let Some(id) = lease {
            // A lease that is missing was ending when the backup was made. Without it, etcd would keep the key for ever.
            self.leases.entry(bits(id)).or_insert(Ttl::MIN);
        }
        self.newest_change = self.newest_change.max(revision);
        let lease = lease.map_or(0, LeaseId::get);
        let change = KeyValue { key: key.into(), created, revision, version, value, lease };
        self.changes.add(&revision.to_be_bytes(), &change.encode_to_vec())
    }

    /// Writes the snapshot and then its SHA-256.
    ///
    /// # Errors
    /// Also if the backup is incomplete. Nothing was written then.
    pub fn finish(self, out: impl Write) -> Result<Written> {
        let Self { decoder, pending, header, auth, tokens, leases, mut changes, keys, newest_change } = self;
        let header = header.filter(|_| decoder.wants() == 0);
        let header = header.ok_or_else(|| unreadable(decoder.cut_off(pending.len())))?;
        if newest_change < header.revision {
            // etcdutl takes the last change for the revision, in `snapshot status` and for `--bump-revision`.
            changes.add(&header.revision.to_be_bytes(), &[])?;
        }
        let changes = changes.finish()?;
        let mut hashing = BufWriter::with_capacity(BUFFER_BYTES, Hashing { out, hash: Sha256::new() });
        write_file(&mut hashing, |file| {
            write_changes(file, &changes)?;
            write_leases(file, &leases)?;
            write_meta(file, &header)?;
            auth.write(file)
        })?;
        let Hashing { mut out, hash } = hashing.into_inner().map_err(io::IntoInnerError::into_error)?;
        out.write_all(&hash.finalize())?;
        out.flush()?;
        Ok(Written { header, keys, auth, omitted_tokens: tokens })
    }
}

fn unreadable(damage: impl std::fmt::Display) -> EtcdDataError {
    refused(format!("the backup cannot be read: {damage}"))
}

fn bits(id: LeaseId) -> u64 {
    id.get().cast_unsigned()
}

/// An empty change becomes the delete of the empty key, which no client can name.
fn write_changes(file: &mut Builder<'_>, changes: &Sorted) -> io::Result<()> {
    let mut last = None;
    let entries = changes.entries()?.map(|entry| {
        let (revision, change) = entry?;
        let revision = u64::from_be_bytes(revision.try_into().expect("it was added as such"));
        let index = last.filter(|(known, _)| *known == revision).map_or(0, |(_, index)| index + 1);
        last = Some((revision, index));
        Ok((Position { revision, index, is_delete: change.is_empty() }.encode(), change))
    });
    file.bucket(KEYS, entries)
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

struct Hashing<W> {
    out: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|count| self.hash.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
