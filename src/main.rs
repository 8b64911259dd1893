//! The `vaultdb` program. Its code is in the library, which `make build` optimizes less than the final link: see scripts/rustc-levels.sh.

// Allocation is a tenth of a leader's work under load, and mimalloc halves it. It also serves RocksDB, whose memory glibc
// would not return to the system.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    vaultdb::run();
}
