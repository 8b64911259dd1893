//! What gets into the archive.

use std::time::Duration;

use age::secrecy::ExposeSecret;
use vaultdb_actors::clean_history;
use vaultdb_archive::read::{RestoreError, Target};
use vaultdb_archive::{Access, Archive, Identities, Location, Recipients, Unrestorable, UploadOptions};
use vaultdb_kit::clusters::{deadline, eventually};
use vaultdb_kit::noise::noise;
use vaultdb_kv::follow::{FollowOutcome, FollowStep, KeyChange, Source, StagingKind};
use vaultdb_kv::transaction::{Attach, Operation, Txn};
use vaultdb_kv::{
    unix_ms, ApplyResult, Command, KeyBounds, KeySet, Lease, LeaseChoice, LeaseId, LeaseTerms, Ttl,
    Versioned, Write,
};

use crate::faulty_store::{Fault, FaultyStore, Request};
use crate::node::{key, options, restore, Node, CLUSTER};

fn txn(success: Vec<Operation>) -> Write {
    Write::Txn(Txn { success, ..Txn::default() }.into())
}

#[actix_rt::test]
async fn an_encrypted_directory_has_every_revision_with_its_leases() {
    let (mut node, directory, pair) =
        (Node::start(), tempfile::tempdir().unwrap(), age::pq::Identity::generate());
    node.identities = Identities::parse(pair.to_string().expose_secret()).unwrap();
    let recipients = Recipients::parse(&pair.to_public().to_string()).unwrap();
    let location = Location::Directory(directory.path().join("new/archive"));
    let archive = Archive::open(&location, Access { creates: true, ..Access::default() }).unwrap();
    let first = node.put("a", "in plain text");
    let uploader = node.upload(archive.clone(), UploadOptions { recipients, ..options() });
    uploader.wait_current().await;

    let terms = LeaseTerms { id: LeaseId::new(7).unwrap(), ttl: Ttl::MIN, owner: Some("app".into()) };
    node.commit(Write::GrantLease(terms.clone()));
    let (value, lease) = (Some("in plain text".into()), Attach::To(Some(terms.id)));
    node.commit(txn(vec![Operation::Set { key: key("b"), value, lease, with_before: false }]));
    let last = node.commit(txn(vec![Operation::delete(KeySet::One(key("a")))]));
    uploader.wait_current().await;

    assert_eq!(node.spans(&archive).await, [[first, last]]);
    let (_, _, leases) = node.restore(&archive, Target::Newest).await;
    assert_eq!(Vec::from_iter(leases.into_iter().map(|lease| lease.terms)), [terms]);
    for object in archive.catalog(CLUSTER).await.unwrap().objects() {
        let bytes = std::fs::read(archive.url(CLUSTER, object)).unwrap();
        // Compression alone could hide the text, too.
        assert!(bytes.starts_with(b"age-encryption.org/v1"), "{object}");
        assert!(!String::from_utf8_lossy(&bytes).contains("in plain text"), "{object}");
    }
}

#[actix_rt::test]
async fn a_key_keeps_its_ttl_although_the_next_write_has_ended_its_lease() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    node.write();
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;

    // The uploader runs on this thread, so it sees neither write before both are applied.
    let written = [7, 8].map(|id| {
        let terms = LeaseTerms {
            id: LeaseId::new(id).unwrap(),
            ttl: Ttl::try_from(86_400).unwrap(),
            owner: Some("app".into()),
        };
        let pairs = vec![(key("session"), "cart".into())];
        (node.commit(Write::SetLeased { pairs, lease: LeaseChoice::New(terms.clone()) }), terms)
    });
    uploader.wait_current().await;
    for (revision, terms) in written {
        let (_, _, leases) = node.restore(&store.intact(), Target::Revision(revision)).await;
        assert!(leases.iter().any(|lease| lease.terms == terms), "{leases:?}");
    }
}

#[actix_rt::test]
async fn a_huge_revision_is_streamed_in_equal_parts_as_a_segment_of_its_own() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;
    let before = node.write();
    let pairs = (0..5_000).map(|number| (key(format!("a/{number}")), noise(number, 3_500).into()));
    let huge = node.commit(Command::Set { pairs: pairs.collect() });
    node.commit(txn(vec![Operation::delete(KeySet::Range(KeyBounds::prefix(b"a/")))]));
    let last = node.write();
    uploader.wait_current().await;

    assert_eq!(node.spans(&store.intact()).await, [[1, last]]);
    let catalog = store.intact().catalog(CLUSTER).await.unwrap();
    assert_eq!(
        Vec::from_iter(catalog.objects().map(|object| object.revision)),
        [1, before, huge, huge + 1, last]
    );
    let requests = store.requests(&format!("{huge:020}-"));
    assert!(matches!(
        requests[..],
        [Request::Part(0x80_0000), Request::Part(0x80_0000), Request::Part(_), Request::Complete]
    ));
}

#[actix_rt::test]
async fn changes_that_outweigh_the_full_backup_bring_the_next_one() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;
    let fulls = || store.requests(".backup").len();
    for (mebibytes, expected) in [(63, 1), (2, 2)] {
        (0..mebibytes).for_each(|seed| _ = node.put("a", noise(seed, 1 << 20)));
        uploader.wait_current().await;
        eventually("a full backup", || (fulls() >= expected).then_some(())).await;
        assert_eq!(fulls(), expected);
    }
    let catalog = store.intact().catalog(CLUSTER).await.unwrap();
    assert!(catalog.objects().all(|object| object.bytes < 8 << 20), "a segment is held in memory");
}

#[actix_rt::test]
async fn a_compaction_during_an_outage_leaves_a_gap_that_a_full_backup_closes() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;
    let archived = node.write();
    uploader.wait_current().await;
    store.fail(|_, _| Some(Fault::Fails("connection refused")));
    node.write();
    uploader.wait_problem("connection refused").await;
    node.write();
    let compacted = node.write();
    node.fake.commit(Command::Compact { revision: compacted });
    clean_history(&node.worker, compacted, deadline(20_000)).await.unwrap();

    // The segments do not wait for it.
    store.fail(|_, path| path.ends_with(".backup").then_some(Fault::Hangs));
    eventually("it begins", || (store.requests(".backup").len() == 2).then_some(())).await;
    let (segments, last) = (store.requests(".segment").len(), node.write());
    eventually("a segment", || (store.requests(".segment").len() > segments).then_some(())).await;
    assert_eq!(uploader.status().revision, Some(archived));
    assert!(!uploader.status().age.is_zero());
    store.heal();
    uploader.wait_current().await;
    assert_eq!(node.spans(&store.intact()).await, [[1, archived], [compacted, last]]);
}

#[actix_rt::test]
async fn a_clock_that_is_set_back_ends_a_segment() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;
    let start_ms = unix_ms() + 60_000;
    let [first, _, _, last] = [0, 50_000, 20_000, 70_000].map(|offset_ms| {
        node.fake.set(|behavior| behavior.clock_ms = Some(start_ms + offset_ms));
        node.write()
    });
    uploader.wait_current().await;

    let catalog = node.verify(&store.intact()).await;
    assert_eq!(catalog.objects().filter(|object| !object.is_full()).count(), 2);
    for (offset_ms, revisions) in [(10_000, [first, first]), (30_000, [first, last - 1])] {
        let target = Target::Time { unix_ms: start_ms + offset_ms };
        let refused = restore(&store.intact(), &node.identities, None, target).await.unwrap_err();
        assert!(
            matches!(refused, RestoreError::Outside { reason: Unrestorable::Ambiguous(found), .. } if found == revisions),
            "{refused}"
        );
    }
    assert_eq!(node.restore(&store.intact(), Target::Time { unix_ms: start_ms + 70_000 }).await.0, last);
}

#[actix_rt::test]
async fn a_lease_that_had_ended_at_the_source_of_a_standby_gets_no_made_up_ttl() {
    let (node, store) = (Node::start(), FaultyStore::default());
    let follow =
        |step| node.fake.commit(Command::follow(node.fake.store.follow().epoch, step)).applied.result;
    let (sequence, done) = (|| node.fake.store.follow().sequence, ApplyResult::Follow(FollowOutcome::Done));
    let source =
        Source { urls: Vec::new(), cluster_id: 1, upstream: Vec::new(), credentials: Default::default() };
    assert_eq!(follow(FollowStep::Start { source, source_revision: 5 }), done);
    assert_eq!(
        follow(FollowStep::BeginStaging {
            sequence: sequence(),
            after: 1,
            revision: 5,
            kind: StagingKind::Copy { source_keys: 0 }
        }),
        done
    );
    assert_eq!(follow(FollowStep::Commit { sequence: sequence() }), done);
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;

    let ([known, ended], hour) =
        ([7, 8].map(|id| LeaseId::new(id).unwrap()), Ttl::covering(Duration::from_secs(3_600)));
    assert_eq!(follow(FollowStep::SetLeases(vec![(known, Some(hour))])), done);
    let put = |(name, id)| {
        KeyChange::put(key(name), Versioned { lease: Some(id), ..Versioned::new("v".into(), 6) })
    };
    assert_eq!(
        follow(FollowStep::Apply {
            after: 5,
            until: 6,
            changes: [("a", known), ("b", ended)].map(put).into()
        }),
        done
    );
    assert_eq!(follow(FollowStep::SetLeases(vec![(known, None)])), done);
    uploader.wait_current().await;
    let (_, keys, leases) = node.restore(&store.intact(), Target::Newest).await;
    assert_eq!(
        (keys.len(), Vec::from_iter(leases.iter().map(|lease| (lease.terms.id, lease.terms.ttl)))),
        (2, vec![(known, hour)])
    );

    // A full backup has no lease that is ending.
    let other = FaultyStore::default();
    node.upload(other.archive(), options()).wait_current().await;
    assert_eq!(
        node.restore(&other.intact(), Target::Newest).await.2,
        [known, ended].map(Lease::of_unknown_terms)
    );
}
