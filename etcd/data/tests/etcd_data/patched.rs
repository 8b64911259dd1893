//! Reads a real data directory with some of its bytes replaced. The fuzz target `etcd_data` includes this file.
//!
//! etcd 3.5.16 left `stopped/`, whose files were cut after their last used byte. `main.rs` says what they hold.

use std::fs;
use std::path::Path;

use vaultdb_etcd_data::{DataDirectory, Database, EtcdDataError};
use vaultdb_kv::backup::{Piece, Record};
use vaultdb_kv::Lease;

pub const DATABASE: &[u8] = include_bytes!("stopped/member/snap/db");
const WAL: &[u8] = include_bytes!("stopped/member/wal/0000000000000000-0000000000000000.wal");

/// Each patch has four bytes: an odd number for the log, the offset, and the new byte.
pub fn open_patched(dir: &Path, patches: &[u8]) -> Result<DataDirectory, EtcdDataError> {
    let mut files = [DATABASE.to_vec(), WAL.to_vec()];
    for patch in patches.as_chunks::<4>().0 {
        let file = &mut files[usize::from(patch[0] % 2)];
        let offset = usize::from(u16::from_be_bytes([patch[1], patch[2]])) % file.len();
        file[offset] = patch[3];
    }
    for ((folder, name), bytes) in [("member/snap", "db"), ("member/wal", "0-0.wal")].into_iter().zip(files) {
        fs::create_dir_all(dir.join(folder))?;
        fs::write(dir.join(folder).join(name), bytes)?;
    }
    let opened = DataDirectory::open(dir)?;
    opened.membership().map(|_| opened)
}

/// Panics if the result is nothing that a store could have.
pub fn read_all(database: &Database, dir: &Path) -> Result<(Vec<Lease>, Vec<Record>), EtcdDataError> {
    database.credentials()?;
    let (mut leases, mut records) = (Vec::new(), Vec::new());
    for piece in database.pieces(dir)? {
        match piece? {
            Piece::Leases(more) if records.is_empty() => leases.extend(more),
            Piece::Block(more) => records.extend(more),
            other => panic!("unexpected: {other:?}"),
        }
    }
    assert!(records.is_sorted_by(|a, b| a.0 < b.0));
    for (_, stored, _) in &records {
        assert!(
            stored.created <= stored.revision && stored.revision <= database.revision && stored.version > 0
        );
        assert!(stored.lease.is_none_or(|id| leases.iter().any(|lease| lease.terms.id == id)));
    }
    Ok((leases, records))
}
