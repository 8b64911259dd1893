use std::sync::Arc;

use age::secrecy::ExposeSecret;
use object_store::memory::InMemory;
use object_store::ObjectStoreExt;
use vaultdb_kv::{version, Key, KeyEvent, Lease, LeaseId, LeaseTerms, Note, Revision, Ttl, Versioned};

use super::format::{magic, FRAME_BYTES, VERSION};
use super::*;
use crate::object::tests::segment;
use crate::{Archive, ArchiveError, Identities, Location, Object, ObjectReader, ObjectWriter, Recipients};

fn event(key: &'static str, revision: Revision, after: Option<Versioned>) -> KeyEvent {
    KeyEvent {
        key: Key::new(key).expect("valid"),
        revision,
        time_ms: revision * 10,
        before: None,
        after,
        new_lease: None,
        author: None,
        note: None,
    }
}

/// Revisions 4 and 6 have no change.
fn sample() -> (Object, Changes) {
    let terms = LeaseTerms { id: LeaseId::new(-2).expect("not 0"), ttl: Ttl::MIN, owner: Some("o".into()) };
    let put = Versioned { value: "v".into(), revision: 3, created: 2, version: 7, lease: Some(terms.id) };
    let events = vec![event("a", 3, Some(put)), event("b", 3, None), event("a", 5, None)];
    (segment([2, 6], [30, 50]), Changes { follows: Some(20), leases: vec![Lease::new(terms, 9, 0)], events })
}

fn encode(changes: Changes) -> Vec<bytes::Bytes> {
    encode_at(version::ATTRIBUTION, changes)
}

fn encode_at(cluster_version: u32, Changes { follows, leases, events }: Changes) -> Vec<bytes::Bytes> {
    let mut encoder = SegmentEncoder::begin("c", 2, follows, cluster_version);
    leases.into_iter().for_each(|lease| encoder.lease(lease));
    events.into_iter().for_each(|event| encoder.change(event));
    encoder.end(6)
}

fn archive() -> (Archive, Arc<InMemory>) {
    let store = Arc::new(InMemory::new());
    (Archive::in_store(store.clone(), Location::Directory("memory".into())), store)
}

async fn decode(
    bytes: &[u8],
    cluster: &str,
    object: Object,
    keys: &Identities,
) -> Result<Changes, ArchiveError> {
    let (archive, store) = archive();
    store.put(&format!("{cluster}/{object}").into(), bytes.to_vec().into()).await.expect("in memory");
    let input = ObjectReader::open(&archive, cluster, &object, keys).await?;
    let (mut reader, mut all) = (SegmentReader::begin(input, cluster, object).await?, Changes::default());
    while let Some(changes) = reader.next().await? {
        all.follows = all.follows.or(changes.follows);
        all.leases.extend(changes.leases);
        all.events.extend(changes.events);
    }
    Ok(all)
}

async fn damage(bytes: &[u8], cluster: &str, object: Object) -> String {
    match decode(bytes, cluster, object, &Identities::default()).await {
        Err(ArchiveError::Damaged { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

fn key_pair() -> (Recipients, Identities) {
    #[expect(deprecated, reason = "a post-quantum header has ten times as many bits to flip")]
    let key = age::x25519::Identity::generate();
    let recipients = Recipients::parse(&key.to_public().to_string()).expect("valid");
    (recipients, Identities::parse(key.to_string().expose_secret()).expect("valid"))
}

/// A change of these bytes would make existing archives unreadable.
#[test]
fn encoding_is_pinned() {
    let rest = b"\x04\x03\x01\x01\x01o\x09\x01\x03\x1e\x02\x01a\x01v\x02\x07\x01\x03\x03\x01b\x01\x05\x32\x03\x01a\x05\x06";
    for (follows, version, beginning) in
        [(None, 1, &b"\0\0\0\x22\0\x01c\x02"[..]), (Some(20), 2, &b"\0\0\0\x24\0\x01c\x02\x06\x14"[..])]
    {
        let [magic, frame] = [[&b"VaultDB changes\n"[..], &[version]].concat(), [beginning, rest].concat()]
            .map(|part| [&part[..], &crc32c::crc32c(&part).to_be_bytes()].concat());
        assert_eq!(encode_at(7, Changes { follows, ..sample().1 }).concat(), [magic, frame].concat());
    }
}

#[tokio::test]
async fn version_3_has_the_note_of_a_revision_once() {
    let (object, mut changes) = sample();
    changes.events[..2].iter_mut().for_each(|event| event.note = Note::new("why").ok());
    let bytes = encode(changes.clone()).concat();
    assert_eq!(bytes[16], 3);
    let count = |part: &[u8]| bytes.windows(part.len()).filter(|window| *window == part).count();
    assert_eq!([count(b"\x01\x03\x1e\x07\0\x01\x03why\x02"), count(b"why")], [1, 1]);
    assert_eq!(decode(&bytes, "c", object, &Identities::default()).await, Ok(changes));
}

#[tokio::test]
async fn every_truncation_and_every_flipped_bit_that_matters_is_detected() {
    let ((object, changes), (recipients, keys)) = (sample(), key_pair());
    for recipients in [Recipients::default(), recipients] {
        let (archive, store) = archive();
        let mut writer = ObjectWriter::begin(&archive, "c", object, &recipients);
        writer.write(encode(changes.clone())).await.expect("write");
        let object = writer.finish().await.expect("finish");
        let stored = store.get(&format!("c/{object}").into()).await.expect("stored");
        let bytes = stored.bytes().await.expect("stored").to_vec();
        assert_eq!(bytes.len() as u64, object.bytes);
        assert_eq!(decode(&bytes, "c", object, &keys).await, Ok(changes.clone()));
        let flipped = (0..bytes.len() * 8).map(|bit| {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            flipped
        });
        let resized = (0..bytes.len()).map(|end| bytes[..end].to_vec()).chain([[&bytes[..], &[0]].concat()]);
        for (number, bad) in flipped.chain(resized).enumerate() {
            match decode(&bad, "c", object, &keys).await {
                Err(ArchiveError::Damaged { .. }) => {}
                // A compressed frame has a few bits without a meaning.
                Ok(decoded) if number < bytes.len() * 8 => assert_eq!(decoded, changes, "case {number}"),
                // age cannot tell a damaged recipient from another one.
                Err(ArchiveError::WrongKey { .. }) if object.is_encrypted => {}
                other => panic!("case {number}: {other:?}"),
            }
        }
        if object.is_encrypted {
            let read = async |keys| decode(&bytes, "c", object, &keys).await;
            assert!(matches!(read(Identities::default()).await, Err(ArchiveError::NeedsKey { .. })));
            assert!(matches!(read(key_pair().1).await, Err(ArchiveError::WrongKey { .. })));
        }
    }
}

#[tokio::test]
async fn a_frame_that_is_missing_is_detected() {
    let large = |key| event(key, 3, Some(Versioned::new(vec![0; FRAME_BYTES].into(), 3)));
    let mut frames = encode(Changes { events: ["a", "b", "c"].map(large).into(), ..Changes::default() });
    assert_eq!(frames.len(), 5, "the magic, one for each key, and the end");
    frames.remove(2);
    assert!(damage(&frames.concat(), "c", sample().0).await.contains("checksum"));
}

#[tokio::test]
async fn a_segment_is_only_valid_under_its_own_name() {
    let (object, changes) = sample();
    let bytes = encode(changes).concat();
    assert_eq!(damage(&bytes, "other", object).await, "it belongs to cluster c");
    for (revisions, times) in
        [([1, 6], [30, 50]), ([2, 7], [30, 50]), ([2, 4], [30, 50]), ([2, 6], [31, 50]), ([2, 6], [30, 49])]
    {
        assert!(damage(&bytes, "c", segment(revisions, times)).await.contains("do not match its name"));
    }
    let newer = decode(&magic(VERSION + 1), "c", object, &Identities::default()).await;
    assert!(matches!(newer, Err(ArchiveError::UnknownFormat { found: 4, known: 3, .. })), "{newer:?}");
}
