//! etcd's files, intact and damaged. tests/etcd/test_data.py moves data between running servers.

#![allow(clippy::unwrap_used)]

mod patched;

use std::io::Write;

use tempfile::{tempdir, tempfile};
use vaultdb_etcd_data::{Auth, Database, EtcdDataError, Member, SnapshotWriter};
use vaultdb_kv::backup::{BackupHeader, Piece, Record};
use vaultdb_kv::{Key, LeaseId, Ttl, Versioned};

use patched::{open_patched, read_all, DATABASE};

const PAGE_BYTES: usize = 4096;

fn open(bytes: &[u8]) -> Result<Database, EtcdDataError> {
    let mut file = tempfile().unwrap();
    file.write_all(bytes).unwrap();
    Database::open(file)
}

fn refusal(bytes: &[u8]) -> String {
    open(bytes).and_then(|database| read_all(&database, &std::env::temp_dir())).unwrap_err().to_string()
}

/// At revision 100, without leases.
fn snapshot(records: &[Record]) -> Vec<u8> {
    let header = BackupHeader {
        cluster_id: "c".into(),
        node: "n".into(),
        version: "v".into(),
        revision: 100,
        term: 1,
        log_index: 1,
        cluster_version: 4,
        created_ms: 0,
        mark: None,
        omitted: None,
        quotas: Default::default(),
    };
    let mut writer = SnapshotWriter::new(&std::env::temp_dir(), u64::MAX, Auth::default()).unwrap();
    writer.add(Piece::Header(header)).unwrap();
    records.chunks(7).for_each(|block| writer.add(Piece::Block(block.to_vec())).unwrap());
    let mut out = Vec::new();
    assert_eq!(writer.finish(&mut out).unwrap().keys, records.len() as u64);
    out
}

#[test]
fn a_stopped_etcd_is_read_as_etcdctl_showed_it() {
    let dir = tempdir().unwrap();
    let etcd = open_patched(dir.path(), &[]).unwrap();
    let (id, peer_urls) = (0x8e9e_05c5_2164_694d, vec!["http://localhost:2380".into()]);
    assert_eq!(etcd.membership().unwrap().members, [Member { id, peer_urls, is_learner: false }]);
    assert_eq!((etcd.member_id, etcd.cluster_id), (id, 14_841_639_068_965_178_418));
    let database = &etcd.database;
    assert_eq!((database.revision, database.is_auth_enabled), (13, true));
    assert!(database.consistent_index >= 27);
    assert_eq!(database.credentials().unwrap().to_string(), "0 tokens, 1 user, 2 roles");
    let (leases, records) = read_all(database, dir.path()).unwrap();
    let keys = Vec::from_iter(records.iter().map(|(key, ..)| key.as_bytes().escape_ascii().to_string()));
    assert_eq!(keys, ["k1", "k3", "k4", "k5", "k6", "k7", "k8", "large", "leased"]);
    assert_eq!(records[0].1, Versioned { created: 2, version: 2, ..Versioned::new("again".into(), 11) });
    assert_eq!(
        (records[8].1.lease, leases[0].terms.ttl.seconds()),
        (LeaseId::new(0x694d_a2ba_4cde_5e10), 3_600)
    );
}

#[test]
fn random_damage_gives_an_error_or_a_possible_state() {
    let (dir, mut random, mut refused) = (tempdir().unwrap(), fastrand::Rng::with_seed(1), 0);
    for _ in 0..2_000 {
        let mut patches = Vec::new();
        for _ in 0..random.usize(1..4) {
            // Headers and tables are at the beginning of pages.
            let reach = [16, 128, PAGE_BYTES][random.usize(..3)];
            let offset = random.usize(..DATABASE.len() / PAGE_BYTES) * PAGE_BYTES + random.usize(..reach);
            let byte = [0, 0xff, random.u8(..16), random.u8(..)][random.usize(..4)];
            patches.extend([u8::from(random.u8(..8) == 0), (offset >> 8) as u8, offset as u8, byte]);
        }
        let read = open_patched(dir.path(), &patches).and_then(|etcd| read_all(&etcd.database, dir.path()));
        assert!(!matches!(read, Err(EtcdDataError::Io(_))), "{patches:?}: {read:?}");
        refused += usize::from(read.is_err());
    }
    assert!((200..1_800).contains(&refused), "{refused}");
}

#[test]
fn a_page_that_is_its_own_child_is_refused() {
    let mut bytes = DATABASE.to_vec();
    for (id, page) in bytes.chunks_mut(PAGE_BYTES).enumerate().filter(|(_, page)| page[8..10] == [1, 0]) {
        page[24..32].copy_from_slice(&(id as u64).to_le_bytes());
    }
    assert!(refusal(&bytes).contains("do not form a tree"), "{}", refusal(&bytes));
}

#[test]
fn a_snapshot_has_the_keys_and_the_revision_of_its_backup_and_ends_its_missing_leases() {
    let records = Vec::from_iter((0..500_u64).map(|number| {
        let stored = Versioned::new(vec![1; number as usize * 10].into(), 2 + number % 7);
        (
            Key::new(format!("{number:03}")).unwrap(),
            Versioned { lease: LeaseId::new(number as i64 % 3 - 1), ..stored },
            Default::default(),
        )
    }));
    let database = open(&snapshot(&records)).unwrap();
    let (leases, found) = read_all(&database, &std::env::temp_dir()).unwrap();
    assert!(database.revision == 100 && found == records);
    let terms = Vec::from_iter(leases.iter().map(|lease| (lease.terms.id.get(), lease.terms.ttl)));
    assert_eq!(terms, [(-1, Ttl::MIN), (1, Ttl::MIN)]);
}

#[test]
fn what_is_cut_off_or_altered_is_refused() {
    let mut bytes =
        snapshot(&[(Key::new("key").unwrap(), Versioned::new("value".into(), 2), Default::default())]);
    open(&bytes[..bytes.len() - 32]).expect("the SHA-256 is optional");
    for end in [0, 512, PAGE_BYTES, 3 * PAGE_BYTES, bytes.len() - 1] {
        assert!(refusal(&bytes[..end]).contains("it ends"), "{end}");
    }
    bytes[3 * PAGE_BYTES - 1] ^= 1;
    assert!(refusal(&bytes).contains("SHA-256"));
}
