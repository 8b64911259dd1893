//! A backup has the state of its revision, whatever is written or read meanwhile.

use std::time::Duration;

use futures::TryStreamExt;
use vaultdb_actors::leases::PAGE_ITEMS_MAX;
use vaultdb_actors::{Backup, Padding};
use vaultdb_kv::backup::Piece;
use vaultdb_kv::{BackupDecoder, Command, Consistency, LeaseChoice, LeaseId, LeaseTerms, Ttl, Write};

use crate::common::{key, options, within, TestNode};

/// Writes more keys than a page of leases holds, and returns their new leases in ascending order.
fn write_sessions(node: &TestNode) -> Vec<LeaseId> {
    let mut ids = Vec::from_iter((0..=PAGE_ITEMS_MAX).map(|_| LeaseId::random()));
    for (number, id) in ids.iter().enumerate() {
        let lease = LeaseChoice::New(LeaseTerms { id: *id, ttl: Ttl::MIN, owner: None });
        let pairs = vec![(key(&number.to_string()), "cart".into())];
        node.fake.commit(Command::from(Write::SetLeased { pairs, lease }));
    }
    ids.sort_unstable();
    ids
}

fn decode(mut backup: &[u8]) -> Vec<Piece> {
    let mut decoder = BackupDecoder::default();
    let mut pieces = Vec::new();
    while !backup.is_empty() {
        let next = backup.split_off(..decoder.wants()).unwrap();
        pieces.extend(decoder.take(next).unwrap());
    }
    pieces
}

#[actix::test]
async fn a_backup_has_the_leases_that_later_writes_have_ended() {
    let node = TestNode::start(options()).await;
    let expected = write_sessions(&node);
    let backup = Backup::begin(&node.worker, Consistency::Stale.into(), within(20_000)).await.unwrap();
    write_sessions(&node);

    let stream = backup.stream(&node.worker, Duration::from_secs(20), Padding::None);
    let bytes = stream.unwrap().try_collect::<Vec<_>>().await.unwrap().concat();
    let mut saved = Vec::new();
    for piece in decode(&bytes) {
        if let Piece::Leases(leases) = piece {
            saved.extend(leases.iter().map(|lease| lease.terms.id));
        }
    }
    assert_eq!(saved, expected);
}

/// Only the first two run as pipelines, and none is read until all have begun.
#[actix::test]
async fn backups_that_wait_for_their_clients_do_not_hold_up_another_one() {
    let node = TestNode::start(options()).await;
    let expected =
        Vec::from_iter((10..50).map(|number| (key(&number.to_string()), vec![number; 200_000].into())));
    for pair in &expected {
        node.fake.commit(Command::from(Write::Set { pairs: vec![pair.clone()] }));
    }
    let mut streams = Vec::new();
    for _ in 0..4 {
        let backup = Backup::begin(&node.worker, Consistency::Stale.into(), within(20_000)).await.unwrap();
        let stream = backup.stream(&node.worker, Duration::from_secs(20), Padding::None);
        streams.push(stream.unwrap());
    }
    node.fake.commit(Command::Delete { key: key("49") });

    for stream in streams.into_iter().rev() {
        let pieces = decode(&stream.try_collect::<Vec<_>>().await.unwrap().concat());
        assert!(matches!(pieces.last(), Some(Piece::End(_))));
        let records =
            pieces.into_iter().flat_map(|piece| if let Piece::Block(all) = piece { all } else { Vec::new() });
        assert!(records.map(|(key, stored, _)| (key, stored.value)).eq(expected.clone()));
    }
}
