#![allow(clippy::unwrap_used)]

use std::fs;
use std::ops::RangeInclusive;

use tempfile::TempDir;
use tokio::sync::mpsc::channel;
use vaultdb_kv::backup::{descendant_id, BackupEncoder, BackupFormat, BackupHeader, Piece, RestoreStep};
use vaultdb_kv::{version, Key, KeyEvent, Note, Revision, Versioned};

use super::{list_clusters, verify, RestoreError, Saving, Source, Target};
use crate::line::cluster_of;
use crate::{Access, Archive, Identities, Kind, Location, Object, ObjectWriter, Recipients, SegmentEncoder};

const ID: &str = "11111111-1111-4111-8111-111111111111";
const OTHER_ID: &str = "22222222-2222-4222-8222-222222222222";
/// Its changes fill several frames.
const LARGE: Revision = 7;

/// Revision `r` has the time `r` seconds.
fn events(revision: Revision) -> impl Iterator<Item = KeyEvent> {
    let (count, bytes) = if revision == LARGE { (6, 100_000) } else { (2, 1) };
    (0..count).map(move |number| KeyEvent {
        new_lease: None,
        author: None,
        note: Note::new(&format!("of {revision}")).ok(),
        key: Key::new(format!("k{number}")).unwrap(),
        revision,
        time_ms: revision * 1_000,
        before: None,
        after: Some(Versioned::new(vec![b'v'; bytes].into(), revision)),
    })
}

fn backup(cluster_id: &str, revision: Revision) -> Vec<u8> {
    marked_backup(cluster_id, revision, revision * 1_000)
}

fn marked_backup(cluster_id: &str, revision: Revision, mark: u64) -> Vec<u8> {
    let header = BackupHeader {
        cluster_id: cluster_id.into(),
        node: "n".into(),
        version: "0.4.0".into(),
        revision,
        term: 1,
        log_index: revision,
        cluster_version: version::HISTORY - 1,
        created_ms: revision * 1_000,
        mark: Some(mark),
        omitted: None,
        quotas: Default::default(),
    };
    let (mut encoder, beginning) = BackupEncoder::begin(&header, BackupFormat::V2);
    [beginning, encoder.end()].concat()
}

struct Sample {
    archive: Archive,
    _dir: TempDir,
}

impl Sample {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::open(&Location::Directory(dir.path().into()), Access::default()).unwrap();
        Self { archive, _dir: dir }
    }

    /// Returns the path of the object, like the next two. The object is not compressed, as before release 0.7.0, so that a test can
    /// damage a chosen part of it.
    async fn store(&self, id: &str, revision: Revision, kind: Kind, content: Vec<bytes::Bytes>) -> String {
        let object = Object { revision, time_ms: revision * 1_000, kind, is_encrypted: false, bytes: 0 };
        let writer = ObjectWriter::begin(&self.archive, id, object, &Recipients::default());
        let path = self.archive.url(id, &writer.finish().await.unwrap());
        fs::write(&path, content.concat()).unwrap();
        path
    }

    async fn full(&self, id: &str, revision: Revision) -> String {
        self.store(id, revision, Kind::Full { mark: None }, vec![backup(cluster_of(id), revision).into()])
            .await
    }

    async fn segment(&self, id: &str, revisions: RangeInclusive<Revision>) -> String {
        let (first, last) = (*revisions.start(), *revisions.end());
        let mut encoder =
            SegmentEncoder::begin(cluster_of(id), first - 1, Some((first - 1) * 1_000), version::ATTRIBUTION);
        revisions.flat_map(events).for_each(|event| encoder.change(event));
        self.store(id, last, Kind::Segment { after: first - 1, first_ms: first * 1_000 }, encoder.end(last))
            .await
    }

    async fn source(&self, id: Option<&str>, target: Target) -> Result<Source, RestoreError> {
        Source::choose(self.archive.clone(), Identities::default(), id, target).await
    }

    /// The revisions of the full backup that was used and of the state, or the error.
    async fn restore(&self, id: Option<&str>, target: Target) -> Result<(Revision, Revision), String> {
        let restore = async {
            let mut source = self.source(id, target).await?;
            loop {
                match read(&mut source).await {
                    Err(RestoreError::Unreadable { object, cause }) => source.avoid(&object, cause)?,
                    done => return done,
                }
            }
        };
        restore.await.map_err(|error| error.to_string())
    }
}

/// Asserts that the steps have each change between the two revisions once, in order.
async fn read(source: &mut Source) -> Result<(Revision, Revision), RestoreError> {
    let (plan, (sender, mut receiver)) = (source.plan().await?, channel(10_000));
    let (sent, mut steps) = (source.send(&plan, sender, drop).await, Vec::new());
    receiver.recv_many(&mut steps, usize::MAX).await;
    assert_eq!(steps.last() == Some(&RestoreStep::Complete), sent.is_ok());
    let moment = sent?.unwrap();
    let Some(RestoreStep::Backup(Piece::Header(header))) = steps.first() else { panic!("no header") };
    assert_eq!(header.cluster_version >= version::HISTORY, moment.revision > header.revision);
    let changes = steps.iter().flat_map(|step| match step {
        RestoreStep::Changes(changes) => changes.clone(),
        _ => Vec::new(),
    });
    let expected = (header.revision + 1..=moment.revision).flat_map(events);
    assert!(changes.eq(expected.map(|event| (event.clone().into(), event.attribution()))), "{plan:?}");
    assert_eq!(moment.time_ms, moment.revision * 1_000);
    Ok((header.revision, moment.revision))
}

fn flip(path: &str, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, String>, named: &[&str]) {
    let error = result.expect_err("must be refused");
    assert!(named.iter().all(|name| error.contains(name)), "{named:?} are not in: {error}");
}

#[tokio::test]
async fn each_revision_and_time_gets_exactly_its_changes() {
    let sample = Sample::new();
    for revisions in [2..=4, 3..=9, 8..=12, 13..=20].into_iter().chain((21..=60).map(|r| r..=r)) {
        sample.segment(ID, revisions).await;
    }
    sample.full(ID, 2).await;
    sample.full(ID, 15).await;
    for revision in (2..=22).chain([59]) {
        let expected = Ok((if revision < 15 { 2 } else { 15 }, revision));
        let [first, last] = [0, 999].map(|ms| Target::Time { unix_ms: revision * 1_000 + ms });
        for target in [Target::Revision(revision), first, last] {
            assert_eq!(sample.restore(None, target).await, expected, "{target}");
        }
    }
    assert_eq!(sample.restore(None, Target::Newest).await, Ok((15, 60)));
    assert_refused(sample.restore(None, Target::Revision(1)).await, &["retention", "--to 2"]);
    assert_refused(sample.restore(None, Target::Time { unix_ms: 60_001 }).await, &["no later", "--to 60"]);
}

#[tokio::test]
async fn other_objects_replace_damaged_ones_but_never_an_earlier_state() {
    let sample = Sample::new();
    let fulls = [sample.full(ID, 1).await, sample.full(ID, 4).await];
    sample.segment(ID, 2..=5).await;
    let (overlapping, last) = (sample.segment(ID, 4..=9).await, sample.segment(ID, 9..=10).await);
    sample.segment(ID, 6..=8).await;
    flip(&fulls[1], 30);
    flip(&overlapping, 400_000);
    assert_eq!(sample.restore(None, Target::Newest).await, Ok((1, 10)));
    assert_eq!(sample.restore(None, Target::Time { unix_ms: 8_500 }).await, Ok((1, 8)));
    flip(&last, 30);
    assert_refused(sample.restore(None, Target::Newest).await, &[&last, "is damaged", "--to 8"]);
    flip(&fulls[0], 30);
    assert_refused(sample.restore(None, Target::Newest).await, &[&fulls[0], "no other full backup"]);
}

#[tokio::test]
async fn an_object_that_is_deleted_after_the_listing_is_named() {
    let sample = Sample::new();
    sample.full(ID, 1).await;
    let segment = sample.segment(ID, 2..=3).await;
    let mut source = sample.source(None, Target::Newest).await.unwrap();
    fs::remove_file(&segment).unwrap();
    let Err(RestoreError::Unreadable { object, cause }) = read(&mut source).await else {
        panic!("it was read")
    };
    assert_refused(source.avoid(&object, cause).map_err(|e| e.to_string()), &[&segment, "missing", "--to 1"]);
}

#[tokio::test]
async fn a_cluster_is_chosen_only_if_no_other_one_can_have_the_target() {
    let (sample, child) = (Sample::new(), descendant_id(ID, OTHER_ID));
    sample.full(ID, 1).await;
    sample.segment(ID, 2..=5).await;
    sample.segment(&child, 21..=22).await;
    assert_refused(sample.restore(None, Target::Newest).await, &[ID, &child, "no full backup"]);
    sample.full(&child, 20).await;
    sample.segment(&child, 4..=5).await;
    // The first cluster may be the real one and idle, and its child only a trial.
    for target in [Target::Newest, Target::Time { unix_ms: 20_500 }] {
        let choices = [format!("--cluster {ID}: revision 1 ("), format!("--cluster {child}: revision 20 (")];
        assert_refused(sample.restore(None, target).await, &["several", &choices[0], &choices[1]]);
    }
    assert_eq!(sample.restore(None, Target::Time { unix_ms: 2_500 }).await, Ok((1, 2)));
    assert_eq!(sample.restore(None, Target::Revision(21)).await, Ok((20, 21)));
    assert_eq!(sample.restore(Some(&child), Target::Newest).await, Ok((20, 22)));
    assert_eq!(sample.source(Some(ID), Target::Newest).await.unwrap().end().revision, 22);
    assert_refused(sample.restore(None, Target::Revision(10)).await, &[ID, "--to 5"]);
    assert_refused(sample.restore(Some(OTHER_ID), Target::Newest).await, &[OTHER_ID, ID]);
}

#[tokio::test]
async fn a_trial_does_not_stand_in_for_a_time_that_has_expired() {
    let (sample, trial) = (Sample::new(), descendant_id(ID, OTHER_ID));
    sample.full(ID, 30).await;
    let early =
        Object { revision: 90, time_ms: 5, kind: Kind::Full { mark: None }, is_encrypted: false, bytes: 0 };
    ObjectWriter::begin(&sample.archive, &trial, early, &Recipients::default()).finish().await.unwrap();
    assert_refused(sample.restore(None, Target::Time { unix_ms: 5 }).await, &["several", ID, &trial]);
}

#[tokio::test]
async fn the_id_of_a_cluster_does_not_choose_among_its_lines() {
    let (sample, [first, second]) = (Sample::new(), [1, 2].map(|line| format!("{ID}.{line}")));
    sample.full(ID, 1).await;
    sample.segment(ID, 2..=5).await;
    sample.full(&second, 4).await;
    sample.segment(&second, 5..=6).await;
    for target in [Target::Newest, Target::Revision(3), Target::Revision(5)] {
        assert_refused(sample.restore(Some(ID), target).await, &["several", &first, &second]);
    }
    assert_eq!(sample.restore(None, Target::Revision(6)).await, Ok((4, 6)));
    assert_eq!(sample.restore(Some(&first), Target::Newest).await, Ok((1, 5)));
    assert_eq!(sample.restore(Some(&second), Target::Newest).await, Ok((4, 6)));
}

#[tokio::test]
async fn objects_of_two_histories_in_one_line_are_neither_joined_nor_intact() {
    // The other history has a full backup at the beginning of a segment, or within it.
    for revision in [3, 4] {
        let (sample, other) = (Sample::new(), marked_backup(ID, revision, 7));
        let full = sample.store(ID, revision, Kind::Full { mark: None }, vec![other.into()]).await;
        let segment = sample.segment(ID, 4..=6).await;
        let named = [&full, &segment, "two timelines"];
        assert_refused(sample.restore(None, Target::Newest).await, &named);
        let line = list_clusters(&sample.archive, None).await.unwrap().remove(0);
        let verified = verify(&sample.archive, &Identities::default(), line, drop).await.unwrap();
        assert_refused(verified.damage.first().map_or(Ok(()), |error| Err(error.to_string())), &named);
    }
}

#[tokio::test]
async fn a_saved_backup_begins_a_line_only_if_it_contradicts_the_last_one() {
    let sample = Sample::new();
    sample.full(ID, 1).await;
    sample.segment(ID, 2..=5).await;
    for (revision, mark, folder) in [(3, 3_000, ""), (5, 5_000, ""), (4, 8_000, ".2"), (9, 9_000, ".2")] {
        let mut saving =
            Saving::new(sample.archive.location().clone(), Access::default(), Recipients::default(), 0);
        saving.write(&marked_backup(ID, revision, mark)).await.unwrap();
        let url = saving.finish().await.unwrap().url;
        assert!(url.contains(&format!("{ID}{folder}/full/")), "{url}");
    }
}

#[tokio::test]
async fn an_unrelated_cluster_never_passes_for_the_newest_state() {
    let sample = Sample::new();
    sample.full(ID, 1).await;
    sample.full(OTHER_ID, 9).await;
    assert_refused(sample.restore(None, Target::Newest).await, &["several", ID, OTHER_ID]);
}

#[tokio::test]
async fn verifying_finds_every_flipped_byte_and_a_backup_under_another_name() {
    let sample = Sample::new();
    let paths = [sample.full(ID, 1).await, sample.segment(ID, 2..=3).await];
    let damage = async || {
        let cluster = list_clusters(&sample.archive, None).await.unwrap().remove(0);
        let verified = verify(&sample.archive, &Identities::default(), cluster, drop).await.unwrap();
        assert_eq!(verified.cluster.catalog.objects().count() + verified.damage.len(), 2);
        verified.damage.first().map_or(Ok(()), |error| Err(error.to_string()))
    };
    for path in &paths {
        for at in 0..fs::read(path).unwrap().len() {
            flip(path, at);
            assert_refused(damage().await, &[path, "is damaged"]);
            flip(path, at);
        }
    }
    assert_eq!(damage().await, Ok(()));
    let longer = [backup(ID, 1), vec![0]].concat();
    for (content, reason) in
        [(backup(OTHER_ID, 1), OTHER_ID), (backup(ID, 2), "revision 2"), (longer, "follow")]
    {
        fs::write(&paths[0], content).unwrap();
        assert_refused(damage().await, &[&paths[0], reason]);
    }
}

#[tokio::test]
async fn only_a_whole_backup_is_saved() {
    let (sample, whole) = (Sample::new(), backup(ID, 5));
    let save = async |bytes: &[u8]| {
        let mut saving =
            Saving::new(sample.archive.location().clone(), Access::default(), Recipients::default(), 0);
        for piece in bytes.chunks(7) {
            saving.write(piece).await.map_err(|error| error.to_string())?;
        }
        saving.finish().await.map_err(|error| error.to_string())
    };
    for bytes in [&whole[..0], &whole[..30], &whole[..whole.len() - 1], &[&whole[..], b"x"].concat()] {
        assert_refused(save(bytes).await, &["the node's backup is damaged"]);
    }
    assert_refused(sample.restore(None, Target::Newest).await, &["has no backup"]);
    let saved = fs::read(save(&whole).await.unwrap().url).unwrap();
    assert_eq!(zstd::decode_all(&saved[..]).unwrap(), whole);
    assert_eq!(sample.restore(None, Target::Newest).await, Ok((5, 5)));
}
