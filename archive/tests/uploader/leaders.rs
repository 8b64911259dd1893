//! Who may write to an archive.

use std::time::Duration;

use vaultdb_actors::Options;
use vaultdb_archive::read::Target;
use vaultdb_archive::{Kind, Object, UploadOptions};
use vaultdb_kit::clusters::{eventually, Cluster};
use vaultdb_kv::backup::descendant_id;
use vaultdb_kv::unix_ms;

use crate::faulty_store::{Fault, FaultyStore, Request};
use crate::node::{options, restore, start_system, Node, Uploader, CLUSTER};

const OTHER_CLUSTER: &str = "22222222-2222-4222-8222-222222222222";

#[actix_rt::test]
async fn two_leaders_at_once_leave_an_archive_that_verifies() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    // Each leader lists before it writes, so segments overlap only if one is slow to arrive.
    let slow = store.client();
    let deposed = node.upload(slow.archive(), options());
    deposed.wait_current().await;
    slow.fail(|request, _| (request == Request::Create).then_some(Fault::Hangs));
    let after = node.write() - 1;
    eventually("its segment is under way", || slow.requests(".segment").pop()).await;
    node.write();
    node.upload(store.archive(), options()).wait_current().await;
    slow.heal();
    deposed.wait_current().await;
    drop(deposed);

    let uploaders = [7, 11].map(|ms| {
        let (changes_interval, full_interval) = (Duration::from_millis(ms), Duration::from_millis(ms * 10));
        node.upload(store.archive(), UploadOptions { changes_interval, full_interval, ..options() })
    });
    let write = || {
        node.write();
        (store.requests(".segment").len() > 40 && store.requests(".backup").len() > 3).then_some(())
    };
    eventually("both have written", write).await;
    for uploader in uploaders {
        uploader.wait_current().await;
    }

    let catalog = node.verify(&store.intact()).await;
    assert_eq!(
        (catalog.gaps(), catalog.newest().unwrap().revision),
        (Vec::new(), node.fake.store.revision())
    );
    let begins_there =
        |object: &&Object| matches!(object.kind, Kind::Segment { after: own, .. } if own == after);
    assert_eq!(catalog.objects().filter(begins_there).count(), 2, "no segments overlap");
}

#[actix_rt::test]
async fn the_next_leader_goes_on_and_every_node_knows_the_age() {
    let (cluster, store) = (Cluster::start(3).await, FaultyStore::default());
    let systems = Vec::from_iter(cluster.nodes.iter().map(|_| start_system(Options::default())));
    let start = |(system, node): (&vaultdb_actors::System, _)| {
        system.attach(Clone::clone(node));
        Uploader::start(&system.handle().worker(), store.archive(), options())
    };
    let uploaders = Vec::from_iter(systems.iter().zip(&cluster.nodes).map(start));
    let leader = cluster.leader().await;
    uploaders[leader].wait_current().await;

    store.fail(|_, path| path.ends_with(".segment").then_some(Fault::Hangs));
    cluster.put_among(&[leader], "a", "1").await;
    let others = cluster.others(&[leader]);
    cluster.cut(&[leader], &others);
    let last = cluster.put_among(&others, "b", "2").await.applied.revision;
    for uploader in &uploaders {
        eventually("it is behind", || (!uploader.status().age.is_zero()).then_some(())).await;
    }
    store.heal();
    cluster.heal();
    for uploader in &uploaders {
        eventually("it knows", || (uploader.status().revision == Some(last)).then_some(())).await;
        uploader.wait_current().await;
    }
    let catalog = store.intact().catalog(&cluster.nodes[0].status().cluster_id).await.unwrap();
    assert_eq!((catalog.gaps(), catalog.plan(last).unwrap().full.revision), (Vec::new(), 1));
}

#[actix_rt::test]
async fn a_follower_only_checks_that_it_can_write_and_lists_only_what_is_new() {
    let (mut node, store) = (Node::start(), FaultyStore::default());
    let leader = node.upload(store.archive(), options());
    let (mut follower_node, seen) = (Node::start(), store.client());
    follower_node.fake.lead(Some(1));
    let follower = follower_node.upload(seen.archive(), options());
    leader.wait_current().await;
    for _ in 0..10 {
        for node in [&mut node, &mut follower_node] {
            node.fake.set(|behavior| behavior.clock_ms = Some(1_000));
            node.write();
        }
        follower.wait_current().await;
    }
    assert_eq!(seen.requests("write-check"), [Request::Overwrite, Request::Delete]);
    assert!(seen.requests(CLUSTER).iter().all(|request| matches!(request, Request::List(0..=2))));
}

#[actix_rt::test]
async fn only_a_descendant_writes_to_the_archive_of_another_cluster_and_deletes_nothing_there() {
    let (node, store) = (Node::start(), FaultyStore::default());
    node.upload(store.archive(), options()).wait_current().await;
    store.moments();

    let stranger = Node::start_as(OTHER_CLUSTER, Options::default());
    stranger.upload(store.archive(), options()).wait_problem(&format!("another cluster, {CLUSTER}")).await;
    assert_eq!(store.moments().len(), 0);

    let (id, soon) = (descendant_id(CLUSTER, OTHER_CLUSTER), Duration::from_millis(10));
    let restored = Node::start_as(&id, Options::default());
    let _uploader =
        restored.upload(store.archive(), UploadOptions { full_interval: soon, retention: soon, ..options() });
    eventually("it deletes its own", || store.requests(&id).contains(&Request::Delete).then_some(())).await;
    assert_eq!(node.spans(&store.intact()).await, [[1, 1]]);
}

#[actix_rt::test]
async fn a_copy_of_a_cluster_that_writes_at_the_same_time_takes_a_line_of_its_own() {
    let (mut nodes, store) = ([Node::start(), Node::start()], FaultyStore::default());
    let mut uploaders = Vec::new();
    for node in &nodes {
        uploaders.push(node.upload(store.archive(), options()));
        uploaders.last().unwrap().wait_current().await;
    }
    let start_ms = unix_ms();
    for (number, turn) in (0..).zip([0, 1, 1, 0, 0, 1]) {
        nodes[turn].fake.set(|behavior| behavior.clock_ms = Some(start_ms + number));
        nodes[turn].put("a", number.to_string());
        uploaders[turn].wait_current().await;
    }
    for (node, line) in nodes.iter().zip(1..) {
        let restored =
            restore(&store.intact(), &node.identities, Some(&format!("{CLUSTER}.{line}")), Target::Newest)
                .await;
        let (revision, keys, _) = restored.unwrap();
        assert_eq!(Some((&revision, &keys)), node.states.last_key_value(), "line {line}");
    }
}
