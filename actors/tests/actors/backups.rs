//! A backup has the leases of its revision, whatever is written while it is read.

use std::time::Duration;

use futures::TryStreamExt;
use vaultdb_actors::leases::PAGE_ITEMS_MAX;
use vaultdb_actors::{Backup, Padding};
use vaultdb_kv::backup::{BackupFormat, Piece};
use vaultdb_kv::{
    version, BackupDecoder, Command, Consistency, LeaseChoice, LeaseId, LeaseTerms, Ttl, Write,
};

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

#[actix::test]
async fn a_backup_has_the_leases_that_later_writes_have_ended() {
    let node = TestNode::start(options()).await;
    node.fake.commit(Command::RaiseVersion { to: version::IMPLICIT_LEASES });
    let expected = write_sessions(&node);
    let backup = Backup::begin(&node.worker, Consistency::Stale.into(), within(20_000)).await.unwrap();
    write_sessions(&node);

    let stream = backup.stream(&node.worker, BackupFormat::NEWEST, Duration::from_secs(20), Padding::None);
    let bytes = stream.unwrap().try_collect::<Vec<_>>().await.unwrap().concat();
    let (mut decoder, mut rest, mut saved) = (BackupDecoder::default(), &bytes[..], Vec::new());
    while !rest.is_empty() {
        if let Some(Piece::Leases(leases)) = decoder.take(rest.split_off(..decoder.wants()).unwrap()).unwrap()
        {
            saved.extend(leases.iter().map(|lease| lease.terms.id));
        }
    }
    assert_eq!(saved, expected);
}
