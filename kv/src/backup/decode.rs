//! Decodes and verifies a backup.
//!
//! Invariant: the content of a frame is returned only after its checksum was verified.

use std::mem::take;

use bytes::{Buf, Bytes};

use super::credentials::SavedCredentials;
use super::encode::etcd_padding;
use super::format::{
    magic, BackupFormat, BackupSummary, BLOCK, BLOCK_BYTES_MAX, CHECKSUM_BYTES, CREDENTIALS,
    CREDENTIAL_BYTES_MAX, FRAME_HEAD_BYTES, HAS_ATTRIBUTION, HAS_LEASE, HAS_VERSION, HEADER,
    HEADER_BYTES_MAX, LEASES, LEASE_HEAD_BYTES, LEASE_ID_BYTES, MAGIC_BYTES, NAME, RECORD_HEAD_BYTES,
    SECURITY, TRAILER, TRAILER_BYTES, VERSION_BYTES,
};
use super::header::BackupHeader;
use crate::attribution::Attribution;
use crate::key::{Key, Revision, Versioned};
use crate::lease::{Lease, LeaseId, LeaseTerms, Ttl};
use crate::member::check_node_name;
use crate::sha256::Sha256;
use crate::text::hex;

pub type Record = (Key, Versioned, Attribution);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    Header(BackupHeader),
    /// The credentials can only come right after the header.
    Credentials(SavedCredentials),
    Leases(Vec<Lease>),
    /// The next keys, in ascending order.
    Block(Vec<Record>),
    /// The backup is complete and valid.
    End(BackupSummary),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("damaged at byte {offset}: {reason}")]
pub struct BackupDamage {
    /// The offset at which the invalid frame begins.
    pub offset: u64,
    pub reason: String,
}

/// Why a backup cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error(transparent)]
    Damaged(#[from] BackupDamage),
    /// Another version of VaultDB wrote it. The checksum of this version matches.
    #[error("format {found}, expected {known}")]
    UnknownFormat { found: u8, known: u8 },
}

/// A decoder that expects [`BackupDecoder::wants`] bytes at a time.
#[derive(Debug)]
pub struct BackupDecoder {
    state: State,
    /// The format is known once the magic is read.
    format: BackupFormat,
    /// The offset of the next byte.
    offset: u64,
    /// The hash of the magic and of all previous frames.
    hash: Sha256,
    revision: Revision,
    keys: u64,
    last_key: Option<Key>,
    /// The kind of the previous frame.
    previous: Option<u8>,
    /// The frames of the credentials are collected here until the frame that ends them.
    credential_parts: Vec<Vec<u8>>,
    /// The description of the credentials for the summary.
    credentials: Option<String>,
}

#[derive(Debug)]
enum State {
    Magic,
    /// `read` has the bytes of the head that were read with the magic, which is shorter in format 0.
    FrameHead {
        read: Vec<u8>,
    },
    /// `begin` is the offset of the frame, and `rest` the number of bytes after its head.
    FrameRest {
        head: [u8; FRAME_HEAD_BYTES],
        begin: u64,
        rest: usize,
    },
    Ended,
}

impl Default for BackupDecoder {
    fn default() -> Self {
        Self {
            state: State::Magic,
            format: BackupFormat::NEWEST,
            offset: 0,
            hash: Sha256::default(),
            revision: 0,
            keys: 0,
            last_key: None,
            previous: None,
            credential_parts: Vec::new(),
            credentials: None,
        }
    }
}

impl BackupDecoder {
    /// Returns the number of bytes for the next call of [`take`](Self::take), or 0 at the end.
    pub fn wants(&self) -> usize {
        match &self.state {
            State::Magic => MAGIC_BYTES,
            State::FrameHead { read } => FRAME_HEAD_BYTES - read.len(),
            State::FrameRest { rest, .. } => *rest,
            State::Ended => 0,
        }
    }

    /// Decodes exactly as many bytes as [`wants`](Self::wants) says.
    ///
    /// # Errors
    /// [`DecodeError`]. The decoder is unusable afterwards.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<Piece>, DecodeError> {
        if bytes.len() != self.wants() {
            return Err(self.cut_off(bytes.len()).into());
        }
        let begin = self.offset;
        self.offset += bytes.len() as u64;
        match std::mem::replace(&mut self.state, State::Ended) {
            State::Magic => {
                self.format = format_of(bytes)?;
                let (magic, read) = bytes.split_at(self.format.magic().len());
                self.hash.update(magic);
                self.state = State::FrameHead { read: read.to_vec() };
                Ok(None)
            }
            State::FrameHead { read } => {
                self.state = self.frame_head(&[&read, bytes].concat(), begin - read.len() as u64)?;
                Ok(None)
            }
            State::FrameRest { head, begin, .. } => Ok(self.frame(&head, bytes, begin)?),
            State::Ended => Ok(None),
        }
    }

    /// Returns the error for a backup in which only `got` of the wanted bytes exist, or in which bytes follow the end.
    pub fn cut_off(&self, got: usize) -> BackupDamage {
        let reason = match &self.state {
            State::Ended => "bytes follow the trailer".to_owned(),
            _ => format!("it is truncated: at least {} bytes are missing", self.wants().saturating_sub(got)),
        };
        BackupDamage { offset: self.offset + got as u64, reason }
    }

    /// Returns the only bytes that may follow the end: see [`BackupEncoder::padding`](super::BackupEncoder::padding).
    pub fn padding(&self) -> Vec<u8> {
        etcd_padding(self.offset, self.hash.clone())
    }

    /// Returns the hash of the magic and of all complete frames, so that a caller need not compute it a second time.
    pub fn hash(&self) -> Sha256 {
        self.hash.clone()
    }

    fn frame_head(&self, bytes: &[u8], begin: u64) -> Result<State, BackupDamage> {
        let damaged = |reason: String| BackupDamage { offset: begin, reason };
        let mut head = [0; FRAME_HEAD_BYTES];
        head.copy_from_slice(bytes);
        let kind = head[0];
        let length = (&head[1..]).get_u32() as usize;
        let takes_credentials = self.format >= BackupFormat::V3 && begin <= CREDENTIAL_BYTES_MAX;
        let lengths = match (self.previous, kind) {
            (None, HEADER) => 1..=HEADER_BYTES_MAX,
            (Some(HEADER | CREDENTIALS), CREDENTIALS | SECURITY) if takes_credentials => 1..=BLOCK_BYTES_MAX,
            (Some(HEADER | SECURITY | LEASES | BLOCK), LEASES | BLOCK) => 1..=BLOCK_BYTES_MAX,
            (Some(HEADER | SECURITY | LEASES | BLOCK), TRAILER) => TRAILER_BYTES..=TRAILER_BYTES,
            _ => return Err(damaged(format!("a frame of kind {kind:#04x} is not allowed here"))),
        };
        if !lengths.contains(&length) {
            return Err(damaged(format!("a frame of kind {kind:#04x} must not have {length} bytes")));
        }
        Ok(State::FrameRest { head, begin, rest: length + CHECKSUM_BYTES })
    }

    fn frame(
        &mut self,
        head: &[u8; FRAME_HEAD_BYTES],
        rest: &[u8],
        begin: u64,
    ) -> Result<Option<Piece>, BackupDamage> {
        let damaged = |reason: String| BackupDamage { offset: begin, reason };
        let (payload, checksum) = rest
            .split_last_chunk::<CHECKSUM_BYTES>()
            .ok_or_else(|| damaged("the frame has no checksum".into()))?;
        let actual = crc32c::crc32c_append(crc32c::crc32c(head), payload);
        let expected = u32::from_be_bytes(*checksum);
        if actual != expected {
            return Err(damaged(format!("the checksum of the frame is {actual:08x}, not {expected:08x}")));
        }
        let piece = self.piece(head[0], payload, begin).map_err(damaged)?;
        self.previous = Some(head[0]);
        self.hash.update(head);
        self.hash.update(rest);
        self.state = if head[0] == TRAILER { State::Ended } else { State::FrameHead { read: Vec::new() } };
        Ok(piece)
    }

    fn piece(&mut self, kind: u8, payload: &[u8], begin: u64) -> Result<Option<Piece>, String> {
        Ok(Some(match kind {
            HEADER => {
                let header = BackupHeader::decode(payload, self.format)?;
                self.revision = header.revision;
                Piece::Header(header)
            }
            CREDENTIALS => {
                self.credential_parts.push(payload.to_vec());
                return Ok(None);
            }
            SECURITY => {
                let saved = SavedCredentials::decode(take(&mut self.credential_parts), payload)?;
                self.credentials = Some(saved.to_string());
                Piece::Credentials(saved)
            }
            BLOCK => Piece::Block(self.records(Bytes::copy_from_slice(payload))?),
            LEASES => Piece::Leases(leases(payload).ok_or("a lease is malformed")?),
            _ => self.trailer(payload, begin)?,
        }))
    }

    fn records(&mut self, block: Bytes) -> Result<Vec<Record>, String> {
        let records = decode_records(block)?;
        let mut previous = self.last_key.as_ref();
        for (key, Versioned { revision, .. }, _) in &records {
            if previous.is_some_and(|previous| previous >= key) {
                return Err(format!("{key:?} does not follow the key before it"));
            }
            if *revision > self.revision {
                return Err(format!("{key:?} has revision {revision}, above that of the backup"));
            }
            previous = Some(key);
        }
        self.last_key = previous.cloned();
        self.keys += records.len() as u64;
        Ok(records)
    }

    fn trailer(&self, mut payload: &[u8], begin: u64) -> Result<Piece, String> {
        let keys = payload.get_u64();
        let bytes = payload.get_u64();
        if (keys, bytes) != (self.keys, begin) {
            let found = self.keys;
            return Err(format!(
                "there are {found} keys in {begin} bytes, but the trailer says {keys} in {bytes}"
            ));
        }
        let hash = self.hash.digest();
        if payload != hash {
            return Err(format!("the SHA-256 of the backup is {}, not {}", hex(&hash), hex(payload)));
        }
        let credentials = self.credentials.clone();
        Ok(Piece::End(BackupSummary { keys, bytes: self.offset, sha256: hex(payload), credentials }))
    }
}

/// Reverses [`encode_record`](super::encode_record). The keys and values share the memory of the block.
///
/// # Errors
/// What is wrong with the first malformed record.
pub fn decode_records(mut block: Bytes) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    while !block.is_empty() {
        records.push(next_record(&mut block)?);
    }
    Ok(records)
}

fn next_record(block: &mut Bytes) -> Result<Record, String> {
    const TRUNCATED: &str = "the block ends within a record";
    if block.len() < RECORD_HEAD_BYTES {
        return Err(TRUNCATED.into());
    }
    let flags_and_key_bytes = block.get_u16();
    let value_bytes = block.get_u32() as usize;
    let revision = block.get_u64();
    let has_version = flags_and_key_bytes & HAS_VERSION != 0;
    let has_lease = flags_and_key_bytes & HAS_LEASE != 0;
    let key_bytes = usize::from(flags_and_key_bytes & !(HAS_VERSION | HAS_LEASE | HAS_ATTRIBUTION));
    let optional_bytes = usize::from(has_version) * VERSION_BYTES + usize::from(has_lease) * LEASE_ID_BYTES;
    if block.len() < optional_bytes + key_bytes + value_bytes {
        return Err(TRUNCATED.into());
    }
    let mut created = revision;
    let mut version = 1;
    if has_version {
        created = block.get_u64();
        version = block.get_u64();
    }
    let lease = if has_lease { LeaseId::new(block.get_i64()) } else { None };
    let key = Key::new(block.split_to(key_bytes)).map_err(|error| error.to_string())?;
    let value = block.split_to(value_bytes);
    if has_version && (created >= revision || version < 2) {
        return Err(format!("{key:?} cannot have version {version} and create revision {created}"));
    }
    let attribution = match flags_and_key_bytes & HAS_ATTRIBUTION {
        0 => Attribution::default(),
        _ => next_attribution(block)
            .ok_or_else(|| format!("the author or the note of {key:?} is malformed"))?,
    };
    Ok((key, Versioned { value, revision, created, version, lease }, attribution))
}

fn next_attribution(block: &mut Bytes) -> Option<Attribution> {
    let bytes = usize::from(block.try_get_u16().ok()?);
    let attribution = Attribution::decode(block.get(..bytes)?);
    block.advance(bytes);
    attribution
}

fn leases(mut payload: &[u8]) -> Option<Vec<Lease>> {
    let mut leases = Vec::new();
    while !payload.is_empty() {
        let mut head = payload.split_off(..LEASE_HEAD_BYTES)?;
        let id = LeaseId::new(head.get_i64())?;
        let ttl = Ttl::try_from(head.get_u64()).ok()?;
        let grant = head.get_u64();
        let owner = match std::str::from_utf8(payload.split_off(..usize::from(head.get_u8()))?).ok()? {
            "" => None,
            name => check_node_name(name).map(|()| Some(name.to_owned())).ok()?,
        };
        leases.push(Lease::of_saved(LeaseTerms { id, ttl, owner }, grant));
    }
    Some(leases)
}

fn format_of(bytes: &[u8]) -> Result<BackupFormat, DecodeError> {
    // The checksum of format 1 begins with 0x90, which differs from this kind of frame in four bits.
    if bytes.strip_prefix(&*BackupFormat::V0.magic()).is_some_and(|rest| rest[0] == HEADER) {
        return Ok(BackupFormat::V0);
    }
    let known = BackupFormat::NEWEST as u8;
    match bytes[NAME.len()] {
        found if bytes != magic(found) => {
            let reason = "it is not a backup of VaultDB, or its beginning is damaged".into();
            Err(BackupDamage { offset: 0, reason }.into())
        }
        found if (1..=known).contains(&found) => Ok(BackupFormat::up_to(found)),
        found => Err(DecodeError::UnknownFormat { found, known }),
    }
}
