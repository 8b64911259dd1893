use bytes::Bytes;

use super::format::*;
use super::*;
use crate::attribution::Attribution;
use crate::cluster_secret::ClusterSecrets;
use crate::key::{Key, Versioned};
use crate::lease::{Lease, LeaseId, LeaseTerms, Ttl};
use crate::listing::ListItem;
use crate::tokens::Tokens;
use crate::users::UserChange;

fn header() -> BackupHeader {
    BackupHeader {
        cluster_id: "c-1".into(),
        node: "node0".into(),
        version: "0.1.0".into(),
        revision: 9,
        term: 2,
        log_index: 12,
        cluster_version: 2,
        created_ms: 5,
        mark: None,
        omitted: None,
        quotas: Default::default(),
    }
}

fn lease() -> Lease {
    let id = LeaseId::new(-7).expect("not 0");
    Lease::new(LeaseTerms { id, ttl: Ttl::MIN, owner: Some("app".into()) }, 5, 0)
}

fn tokens() -> Tokens {
    let mut tokens = Tokens::default();
    tokens.change_users(&UserChange::AddRole { name: "r".into() });
    tokens
}

fn records() -> Vec<Record> {
    let record = |key: &'static [u8], value: &'static [u8], revision| {
        let (created, version) = if revision == 4 { (2, 3) } else { (revision, 1) };
        let key = Key::new(key).expect("a key");
        (
            key,
            Versioned {
                value: Bytes::from_static(value),
                revision,
                created,
                version,
                lease: (revision == 1).then(|| lease().terms.id),
            },
            Attribution::default(),
        )
    };
    vec![record(b"\0", b"", 9), record(b"a", b"1", 3), record(b"ab", b"\xff\0", 4), record(b"\xff", b"z", 1)]
}

fn block(records: &[Record]) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, stored, known) in records {
        let mut attribution = Vec::new();
        known.encode(&mut attribution);
        let Versioned { ref value, revision, created, version, lease } = *stored;
        let item = ListItem {
            key: key.as_bytes(),
            value: Some(value),
            revision,
            created,
            version,
            lease,
            attribution: &attribution,
        };
        encode_record(&item, &mut out);
    }
    out
}

fn backup_of(header: &BackupHeader, records: &[Record]) -> Vec<u8> {
    backup_in(BackupFormat::V2, header, records)
}

/// With two records in each block.
fn backup_in(format: BackupFormat, header: &BackupHeader, records: &[Record]) -> Vec<u8> {
    let (mut encoder, mut out) = BackupEncoder::begin(header, format);
    if format == BackupFormat::V3 {
        let secrets = ClusterSecrets::parse(&"s".repeat(32)).expect("valid");
        for frame in credential_frames(&tokens(), Some(secrets.current()), Protection::Open) {
            out.extend(encoder.credentials(&frame));
        }
    }
    if records.iter().any(|(_, found, _)| found.lease.is_some()) {
        out.extend(encoder.leases(&[lease()]));
    }
    for part in records.chunks(2) {
        out.extend(encoder.block(part.len(), &block(part)));
    }
    out.extend(encoder.block(0, &[]));
    out.extend(encoder.end());
    out
}

fn decode(mut bytes: &[u8]) -> Result<(BackupHeader, Vec<Record>, BackupSummary), BackupDamage> {
    let mut decoder = BackupDecoder::default();
    let (mut header, mut records) = (None, Vec::new());
    loop {
        let (next, rest) = bytes.split_at(decoder.wants().min(bytes.len()));
        bytes = rest;
        let taken = decoder.take(next).map_err(|error| match error {
            DecodeError::Damaged(damage) => damage,
            DecodeError::UnknownFormat { .. } => panic!("{error}"),
        });
        match taken? {
            None => {}
            Some(Piece::Header(found)) => header = Some(found),
            Some(Piece::Credentials(found)) => assert_eq!(found.open(None), Ok(Some(tokens().into()))),
            Some(Piece::Leases(found)) => assert_eq!(found, [lease()]),
            Some(Piece::Block(found)) => records.extend(found),
            Some(Piece::End(summary)) if bytes.is_empty() => {
                return Ok((header.expect("comes first"), records, summary))
            }
            Some(Piece::End(_)) => return Err(decoder.cut_off(0)),
        }
    }
}

#[test]
fn decoding_returns_what_was_encoded() {
    for count in 0..=4 {
        let records = &records()[..count];
        let bytes = backup_of(&header(), records);
        let (found, keys, summary) = decode(&bytes).expect("valid");
        assert_eq!((found, keys.as_slice()), (header(), records));
        assert_eq!((summary.keys, summary.bytes), (count as u64, bytes.len() as u64));
        let before = bytes.len() - FRAME_HEAD_BYTES - TRAILER_BYTES - CHECKSUM_BYTES;
        assert_eq!(summary.sha256, crate::text::hex(&crate::Sha256::of(&bytes[..before])));
    }
}

/// Otherwise old backups would be unreadable.
#[test]
fn the_format_does_not_change() {
    let bytes =
        backup_in(BackupFormat::V1, &BackupHeader { cluster_version: 1, ..header() }, &records()[1..2]);
    let text =
        "cluster_id: c-1\nnode: node0\nversion: 0.1.0\nrevision: 9\nterm: 2\nlog_index: 12\ncluster_version: 1\ncreated_ms: 5\n";
    assert_eq!(&bytes[..25], b"VaultDB backup\n\x01\x90\x71\x08\x66H\0\0\0\x6e");
    assert_eq!(&bytes[25..25 + text.len()], text.as_bytes());
    let block = &bytes[25 + text.len() + 4..];
    assert_eq!(&block[..21], b"B\0\0\0\x10\0\x01\0\0\0\x01\0\0\0\0\0\0\0\x03a1");
    assert_eq!(&block[25..30], b"T\0\0\0\x30");

    let bytes = backup_of(&header(), &records()[2..3]);
    let record =
        [&b"\x80\x02\0\0\0\x02"[..], [4, 2, 3].map(u64::to_be_bytes).as_flattened(), b"ab\xff\0"].concat();
    assert_eq!((bytes[15], &bytes[25 + text.len() + 9..][..record.len()]), (2, &record[..]));
    assert_eq!(decode(&bytes).expect("valid").1, records()[2..3]);
}

#[test]
fn another_version_is_no_damage() {
    let refused = BackupDecoder::default().take(&magic(5));
    assert_eq!(refused, Err(DecodeError::UnknownFormat { found: 5, known: 4 }));
}

#[test]
fn every_flipped_bit_and_every_truncation_is_detected() {
    for format in [BackupFormat::V0, BackupFormat::V1] {
        detects_damage(backup_in(format, &header(), &records()[..2]));
    }
    detects_damage(backup_of(&header(), &records()));
}

#[test]
fn format_3_has_the_credentials() {
    let bytes = backup_in(BackupFormat::V3, &header(), &records());
    assert!(bytes.windows(9).any(|frame| frame == b"C\0\0\0\x04\x01\x01r\0"));
    let (_, keys, summary) = decode(&bytes).expect("valid");
    assert_eq!((keys, summary.credentials.as_deref()), (records(), Some("0 tokens, 0 users, 1 role")));
    detects_damage(bytes);
}

#[test]
fn format_4_has_the_time_author_and_note_of_each_key() {
    let mut records = records();
    records[2].2 = Attribution::decode(&[130, 2, 1, 1, b'a', 1, 1, b'n']).expect("valid");
    let bytes = backup_in(BackupFormat::V4, &header(), &records);
    assert!(bytes.windows(14).any(|end| end == b"ab\xff\0\0\x08\x82\x02\x01\x01a\x01\x01n"));
    assert_eq!(decode(&bytes).expect("valid").1, records);
    detects_damage(bytes);
}

fn detects_damage(whole: Vec<u8>) {
    for at in 0..whole.len() {
        let refused = decode(&whole[..at]).expect_err("cut off");
        assert_eq!(refused.offset, at as u64, "{refused}");
        for bit in 0..8 {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << bit;
            let refused = decode(&flipped).expect_err("damaged");
            assert!(refused.offset <= whole.len() as u64, "{refused}");
        }
    }
    let longer = [&whole[..], b"x"].concat();
    assert_eq!(decode(&longer).expect_err("too long").offset, whole.len() as u64);
}

/// Although the checksum of each frame is valid.
#[test]
fn missing_moved_repeated_and_foreign_frames_are_detected() {
    let other = backup_of(&BackupHeader { revision: 10, ..header() }, &records());
    let whole = backup_of(&header(), &records());
    let frames = |bytes: &[u8]| {
        let mut frames = vec![bytes[..MAGIC_BYTES].to_vec()];
        let mut at = MAGIC_BYTES;
        while at < bytes.len() {
            let length = u32::from_be_bytes([bytes[at + 1], bytes[at + 2], bytes[at + 3], bytes[at + 4]]);
            let end = at + FRAME_HEAD_BYTES + length as usize + CHECKSUM_BYTES;
            frames.push(bytes[at..end].to_vec());
            at = end;
        }
        frames
    };
    let (own, foreign) = (frames(&whole), frames(&other));
    assert_eq!(own.len(), 6, "magic, header, three blocks, trailer");
    for order in
        [[0, 1, 2, 4, 3, 5], [0, 1, 3, 2, 4, 5], [0, 1, 2, 3, 3, 5], [0, 1, 2, 4, 4, 5], [0, 2, 1, 3, 4, 5]]
    {
        let bytes: Vec<u8> = order.iter().flat_map(|i| own[*i].clone()).collect();
        assert!(decode(&bytes).is_err(), "{order:?}");
    }
    for left_out in 0..own.len() {
        let kept = own.iter().enumerate().filter(|(i, _)| *i != left_out);
        let bytes: Vec<u8> = kept.flat_map(|(_, frame)| frame.clone()).collect();
        assert!(decode(&bytes).is_err(), "{left_out}");
    }
    for swapped in [1, 5] {
        let mut mixed = own.clone();
        mixed[swapped].clone_from(&foreign[swapped]);
        assert!(decode(&mixed.concat()).is_err(), "{swapped}");
    }
}
