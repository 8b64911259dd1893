//! Damages the database and the log of an etcd. Reading them must give an error or a possible state.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tempfile::TempDir;

#[path = "../../../etcd/data/tests/etcd_data/patched.rs"]
mod patched;

static DIR: LazyLock<TempDir> = LazyLock::new(|| TempDir::new().expect("a temporary directory"));

fuzz_target!(|patches: &[u8]| {
    let _ = patched::open_patched(DIR.path(), patches)
        .and_then(|etcd| patched::read_all(&etcd.database, DIR.path()));
});
