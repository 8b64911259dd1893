//! A store that fails, and an uploader that is killed.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use object_store::ObjectStoreExt;
use vaultdb_actors::{readiness, BackupProgress, Options};
use vaultdb_archive::{upload, Kind, Object, ObjectWriter, Recipients, UploadOptions};
use vaultdb_kit::clusters::{deadline, eventually, PATIENCE};
use vaultdb_kit::noise::noise;
use vaultdb_kv::Health;

use crate::faulty_store::{Fault, FaultyStore, Request};
use crate::node::{options, Node, CLUSTER};

fn expiring() -> UploadOptions {
    UploadOptions {
        full_interval: Duration::from_millis(30),
        retention: Duration::from_millis(60),
        ..options()
    }
}

async fn write_until(node: &mut Node, is_done: impl Fn() -> bool) {
    let write = || {
        node.write();
        is_done().then_some(())
    };
    eventually("enough was written", write).await;
}

fn count(store: &FaultyStore, request: Request, part: &str) -> usize {
    store.requests(part).into_iter().filter(|found| *found == request).count()
}

#[actix_rt::test]
async fn a_kill_at_any_step_leaves_an_archive_that_verifies_and_is_continued() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let other =
        Object { revision: 1, time_ms: 0, kind: Kind::Full { mark: None }, is_encrypted: false, bytes: 0 };
    let foreign =
        [format!("{CLUSTER}/full/notes"), format!("{CLUSTER}/changes/1-1.segment"), format!("copy/{other}")];
    for name in &foreign {
        store.objects.put(&name.as_str().into(), "mine".into()).await.unwrap();
    }
    let uploader = node.upload(store.archive(), expiring());
    uploader.wait_current().await;
    store.moments();
    write_until(&mut node, || {
        [".backup", ".segment"].iter().all(|kind| count(&store, Request::Delete, kind) > 2)
    })
    .await;
    drop(uploader);

    let (last, mut newest) = (node.write(), 0);
    for moment in store.moments() {
        let catalog = node.verify(&moment.intact()).await;
        assert!(catalog.gaps().iter().all(|gap| !gap.is_open));
        assert!(catalog.newest().unwrap().revision >= newest);
        newest = catalog.newest().unwrap().revision;
        node.upload(moment.archive(), options()).wait_current().await;
        let catalog = moment.intact().catalog(CLUSTER).await.unwrap();
        assert_eq!((catalog.gaps(), catalog.newest().unwrap().revision), (Vec::new(), last));
    }
    for name in foreign {
        store.objects.head(&name.into()).await.unwrap();
    }
}

#[actix_rt::test]
async fn uploads_go_on_whatever_the_store_answers() {
    for fault in [Fault::Fails("no space left"), Fault::Unanswered, Fault::Conflicts] {
        let (mut node, store, mut number) = (Node::start(), FaultyStore::default(), 0u32);
        store.fail(move |_, _| {
            number += 1;
            [0, 1, 9].contains(&(number % 23)).then_some(fault)
        });
        let uploader =
            node.upload(store.archive(), UploadOptions { retention: PATIENCE * 100, ..expiring() });
        write_until(&mut node, || store.requests("").len() > 100).await;
        store.heal();
        uploader.wait_current().await;
        drop(uploader);
        assert_eq!(node.spans(&store.intact()).await.len(), 1, "{fault:?}");
    }
}

#[actix_rt::test]
async fn a_conflict_is_not_taken_for_an_upload_and_conditions_are_optional() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;
    store.fail(|request, _| (request == Request::Create).then_some(Fault::Conflicts));
    let last = node.write();
    uploader.wait_problem("conflict").await;
    assert_eq!(uploader.status().revision, Some(1));
    let refusal = Fault::Fails("<Code>NotImplemented</Code>");
    store.fail(move |request, _| (request == Request::Create).then_some(refusal));
    uploader.wait_current().await;
    assert_eq!(node.spans(&store.intact()).await, [[1, last]]);
}

#[actix_rt::test]
async fn the_parts_of_a_failed_or_killed_upload_are_discarded() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let last = node.put("a", noise(0, 9 << 20));
    store.fail(|request, _| (request == Request::Complete).then_some(Fault::Fails("slow down")));
    let uploader = node.upload(store.archive(), options());
    uploader.wait_problem("slow down").await;
    store.fail(|request, _| matches!(request, Request::Part(_)).then_some(Fault::Hangs));
    let hangs = || matches!(store.requests(".backup")[..], [.., Request::Abort, Request::Part(_)]);
    eventually("the next attempt", || hangs().then_some(())).await;
    drop(uploader);
    eventually("it is aborted", || (store.requests(".backup").pop() == Some(Request::Abort)).then_some(()))
        .await;
    store.heal();
    node.upload(store.archive(), options()).wait_current().await;
    assert_eq!(node.spans(&store.intact()).await, [[last, last]]);
}

#[actix_rt::test]
async fn a_full_backup_that_is_lost_is_replaced() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), options());
    uploader.wait_current().await;
    let last = node.write();
    uploader.wait_current().await;
    let full = *store.intact().catalog(CLUSTER).await.unwrap().objects().next().unwrap();
    store.objects.delete(&format!("{CLUSTER}/{full}").into()).await.unwrap();
    drop(uploader);
    node.upload(store.archive(), options()).wait_current().await;
    assert_eq!(node.spans(&store.intact()).await, [[last, last]]);
}

#[actix_rt::test]
async fn a_store_that_is_full_still_loses_what_has_expired() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let uploader = node.upload(store.archive(), UploadOptions { retention: PATIENCE * 100, ..expiring() });
    write_until(&mut node, || store.requests(".backup").len() > 3).await;
    drop(uploader);
    store.fail(|request, _| {
        matches!(request, Request::Create | Request::Overwrite).then_some(Fault::Fails("full"))
    });
    let uploader = node.upload(store.archive(), expiring());
    assert_eq!(uploader.wait_problem("full").await, "cannot write to memory: full");
    eventually("it deletes", || (count(&store, Request::Delete, ".backup") > 0).then_some(())).await;
    // It goes on deleting, so a copy is verified.
    let copy = store.moments().pop().unwrap();
    assert!(node.verify(&copy.intact()).await.newest().is_some());
}

#[actix_rt::test]
async fn a_locked_full_backup_stays_with_its_segments_and_is_no_problem() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    // Only the first full backup is past its lock.
    let mut first = None;
    store.fail(move |request, path| {
        let is_deleted = request == Request::Delete && path.ends_with(".backup");
        let is_locked = is_deleted && first.get_or_insert_with(|| path.to_owned()).as_str() != path;
        is_locked.then_some(Fault::Fails("Object is WORM protected"))
    });
    let uploader = node.upload(store.archive(), expiring());
    uploader.wait_current().await;
    write_until(&mut node, || {
        assert_eq!(uploader.status().problem, None);
        count(&store, Request::Delete, ".backup") > 4
    })
    .await;
    uploader.wait_current().await;
    let catalog = node.verify(&store.intact()).await;
    let oldest = catalog.objects().find(|object| object.is_full()).unwrap().revision;
    assert!(catalog.objects().all(|object| object.is_full() || object.revision > oldest));
    assert!(catalog.gaps().is_empty());
}

#[actix_rt::test]
async fn a_failing_backup_degrades_health_but_not_readiness_and_a_panic_restarts_it() {
    let (progress, store) = (Arc::new(BackupProgress::new(PATIENCE)), FaultyStore::default());
    let mut node = Node::start_as(CLUSTER, Options { backup: progress.clone(), ..Options::default() });
    store.fail(|request, _| (request == Request::Overwrite).then_some(Fault::Fails("access denied")));
    let archive = store.archive();
    let open = move |_| Ok(archive.clone());
    node.system
        .handle()
        .start_backup(move |worker| upload(worker, open.clone(), options(), progress.clone()).boxed_local());
    let worker = node.worker.clone();
    let wait_for = async |state, restarts, revision| loop {
        let status = worker.status().await;
        let found =
            status.health.components.into_iter().find(|component| component.name == "backup").unwrap();
        if (found.state, found.restarts, status.backup.unwrap().revision) == (state, restarts, revision) {
            return found.reason;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    let reason = tokio::time::timeout(PATIENCE, wait_for(Health::Degraded, 0, None)).await.unwrap();
    assert_eq!(reason.as_deref(), Some("cannot write to memory: access denied"));
    let checks = readiness(&worker, deadline(5_000)).await;
    assert!(checks
        .iter()
        .all(|check| !check.reason.as_ref().is_some_and(|reason| reason.contains("backup"))));

    let (last, mut fault) = (node.write(), Some(Fault::Panics));
    store.fail(move |_, path| fault.take_if(|_| path.ends_with(".backup")));
    tokio::time::timeout(PATIENCE, wait_for(Health::Healthy, 1, Some(last))).await.unwrap();
}

#[actix_rt::test]
async fn segments_that_are_lost_are_uploaded_again() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    node.upload(store.archive(), options()).wait_current().await;
    // So only a segment can reach the newest revision.
    store.fail(|_, path| path.ends_with(".backup").then_some(Fault::Fails("too large")));
    let (uploader, last) = (node.upload(store.archive(), expiring()), node.write());
    eventually("it is uploaded", || (uploader.status().revision == Some(last)).then_some(())).await;
    let segment = *store.intact().catalog(CLUSTER).await.unwrap().objects().last().unwrap();
    store.objects.delete(&format!("{CLUSTER}/{segment}").into()).await.unwrap();
    eventually("it is uploaded again", || (count(&store, Request::Create, ".segment") > 1).then_some(()))
        .await;
    assert_eq!(node.spans(&store.intact()).await, [[1, last]]);
}

#[actix_rt::test]
async fn a_large_file_is_not_created_on_the_thread_of_the_uploader() {
    let store = FaultyStore::default();
    let object =
        Object { revision: 1, time_ms: 0, kind: Kind::Full { mark: None }, is_encrypted: false, bytes: 0 };
    let mut writer = ObjectWriter::begin(&store.archive(), CLUSTER, object, &Recipients::default());
    writer.write([noise(0, 9 << 20).into()]).await.unwrap();
    assert_ne!(store.multipart_thread().unwrap(), std::thread::current().id());
}
