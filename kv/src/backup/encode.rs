//! Encodes the pages of a listing as a backup.

use super::credentials::CredentialFrame;
use super::format::{
    BackupFormat, BLOCK, CHECKSUM_BYTES, FRAME_HEAD_BYTES, HAS_ATTRIBUTION, HAS_LEASE, HAS_VERSION, HEADER,
    LEASES, RECORD_HEAD_BYTES, TRAILER, TRAILER_BYTES,
};
use super::header::BackupHeader;
use crate::lease::{Lease, LeaseTerms};
use crate::limits::KEY_BYTES_MAX;
use crate::listing::ListItem;
use crate::sha256::Sha256;

/// Appends an item to a block. This is the [`EncodeItem`](crate::EncodeItem) of the listings for backups.
pub fn encode_record(item: &ListItem<'_>, out: &mut Vec<u8>) {
    let value = item.value.unwrap_or_default();
    let key_bytes = u16::try_from(item.key.len()).expect(KEY_FITS);
    let value_bytes = u32::try_from(value.len()).expect("a value is far below 4 GiB");
    out.reserve(RECORD_HEAD_BYTES + item.key.len() + value.len());
    let flags = if item.version > 1 { HAS_VERSION } else { 0 }
        | item.lease.map_or(0, |_| HAS_LEASE)
        | if item.attribution.is_empty() { 0 } else { HAS_ATTRIBUTION };
    out.extend_from_slice(&(key_bytes | flags).to_be_bytes());
    out.extend_from_slice(&value_bytes.to_be_bytes());
    out.extend_from_slice(&item.revision.to_be_bytes());
    if item.version > 1 {
        out.extend_from_slice(&item.created.to_be_bytes());
        out.extend_from_slice(&item.version.to_be_bytes());
    }
    out.extend(item.lease.into_iter().flat_map(|id| id.get().to_be_bytes()));
    out.extend_from_slice(item.key);
    out.extend_from_slice(value);
    if !item.attribution.is_empty() {
        let bytes = u16::try_from(item.attribution.len()).expect("a name and a note have less than 2 KiB");
        out.extend_from_slice(&bytes.to_be_bytes());
        out.extend_from_slice(item.attribution);
    }
}

const SECTOR_BYTES: u64 = 512;
const KEY_FITS: &str = "a key is at most 4 KiB";
const _: () = assert!(KEY_BYTES_MAX < HAS_ATTRIBUTION as usize, "{}", KEY_FITS);

/// Encodes a backup in pieces, in constant memory.
#[derive(Debug)]
pub struct BackupEncoder {
    hash: Sha256,
    keys: u64,
    bytes: u64,
    cluster_version: u32,
}

impl BackupEncoder {
    /// Returns an encoder and the first bytes of the backup. The format must allow all that follows.
    pub fn begin(header: &BackupHeader, format: BackupFormat) -> (Self, Vec<u8>) {
        let mut out = format.magic();
        push_frame(HEADER, &header.encode(), &mut out);
        let mut encoder =
            Self { hash: Sha256::default(), keys: 0, bytes: 0, cluster_version: header.cluster_version };
        encoder.count(&out);
        (encoder, out)
    }

    /// Encodes the next frame of the credentials, right after the beginning. They need format 3.
    pub fn credentials(&mut self, frame: &CredentialFrame) -> Vec<u8> {
        let mut out = Vec::new();
        push_frame(frame.kind, &frame.payload, &mut out);
        self.count(&out);
        out
    }

    /// Encodes at least one lease. All leases come before the first key.
    pub fn leases(&mut self, leases: &[Lease]) -> Vec<u8> {
        let mut payload = Vec::new();
        let mut out = Vec::new();
        for lease in leases {
            let LeaseTerms { id, ttl, owner } = &lease.terms;
            let grant = lease.saved_grant(self.cluster_version);
            let owner = owner.as_deref().unwrap_or_default();
            payload.extend(
                [id.get().cast_unsigned(), ttl.seconds(), grant].map(u64::to_be_bytes).as_flattened(),
            );
            payload.push(u8::try_from(owner.len()).expect("a name has at most 64 bytes"));
            payload.extend(owner.as_bytes());
        }
        push_frame(LEASES, &payload, &mut out);
        self.count(&out);
        out
    }

    /// Encodes the next keys in ascending order. `records` is the output of [`encode_record`].
    pub fn block(&mut self, keys: usize, records: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        if keys > 0 {
            push_frame(BLOCK, records, &mut out);
            self.count(&out);
            self.keys += keys as u64;
        }
        out
    }

    /// Returns the last bytes, without which the backup is invalid.
    pub fn end(&mut self) -> Vec<u8> {
        let mut trailer = Vec::with_capacity(TRAILER_BYTES);
        trailer.extend_from_slice(&self.keys.to_be_bytes());
        trailer.extend_from_slice(&self.bytes.to_be_bytes());
        trailer.extend_from_slice(&self.hash.digest());
        let mut out = Vec::new();
        push_frame(TRAILER, &trailer, &mut out);
        self.count(&out);
        out
    }

    /// Returns the bytes that follow the end for clients of etcd.
    pub fn padding(&self) -> Vec<u8> {
        etcd_padding(self.bytes, self.hash.clone())
    }

    fn count(&mut self, written: &[u8]) {
        self.hash.update(written);
        self.bytes += written.len() as u64;
    }
}

fn push_frame(kind: u8, payload: &[u8], out: &mut Vec<u8>) {
    let begin = out.len();
    let bytes = u32::try_from(payload.len()).expect("a page of a listing is far below 4 GiB");
    out.reserve_exact(FRAME_HEAD_BYTES + payload.len() + CHECKSUM_BYTES);
    out.push(kind);
    out.extend_from_slice(&bytes.to_be_bytes());
    out.extend_from_slice(payload);
    let checksum = crc32c::crc32c(&out[begin..]);
    out.extend_from_slice(&checksum.to_be_bytes());
}

/// `etcdctl snapshot save` only accepts whole sectors followed by their SHA-256. Returns what must follow a backup for that,
/// given its size and its hash so far.
pub(super) fn etcd_padding(bytes: u64, mut hash: Sha256) -> Vec<u8> {
    let zeros = vec![0; (bytes.next_multiple_of(SECTOR_BYTES) - bytes) as usize];
    hash.update(&zeros);
    [&zeros[..], &hash.digest()].concat()
}
