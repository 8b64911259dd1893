//! Configures RocksDB.

use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, Options};
use vaultdb_kv::DiskPlan;

use crate::options::StoreOptions;

const BLOCK_BYTES: usize = 8 << 10;
/// The format is pinned, so that a newer RocksDB does not write tables that the previous release cannot read.
const TABLE_FORMAT: i32 = 7;
/// This gives about 0.1 % false positives. Each new key is looked up, and one false positive sends its batch to the blocking pool.
const BLOOM_BITS_PER_KEY: f64 = 16.0;
/// The size of a memtable's Bloom filter, relative to the memtable.
const MEMTABLE_BLOOM_RATIO: f64 = 0.02;
/// Many systems allow a process 1024 open files; the rest is for sockets and the Raft log.
const OPEN_FILES_MAX: i32 = 512;
const MEMTABLES_MAX: i32 = 3;
/// One flush and one compaction run at a time, since five nodes may share a host. A second compaction runs while writes would stall.
const BACKGROUND_JOBS: i32 = 3;
/// This is the ratio of RocksDB's defaults. It also limits the memtables, each of which becomes a file.
const FILES_PER_COMPACTION: u64 = 4;
/// A compaction rewrites each file that level 0 overlaps. Older values stay out of it only if they share no file with records, so
/// files end where the first byte of the keys changes.
const FILES_OF_ONE_KIND: &str = "sst_partitioner_factory={id=SstPartitionerFixedPrefixFactory;length=1}";
/// The block cache would otherwise keep the filters and indexes of deleted files until it is full. RocksDB recommends this value.
const UNCACHE_DELETED_FILES: &str = "uncache_aggressiveness=300";
/// Each cleanup of the history deletes a range. The cost of reading a memtable grows with the square of their number.
const FLUSH_AFTER_RANGE_DELETIONS: &str = "memtable_max_range_deletions=64";
/// The compression of level 0, and of all others. A flushed file is soon rewritten, so compressing it would be wasted.
const COMPRESSION_PER_LEVEL: [DBCompressionType; 2] = [DBCompressionType::None, DBCompressionType::Lz4];
/// Each start and each snapshot writes a copy of the manifest, also on a full disk.
const MANIFEST_PREALLOCATION_BYTES: usize = 64 << 10;
/// Beyond this, RocksDB replaces a manifest that is mostly about deleted files. Its default is 1 GiB.
const MANIFEST_BYTES: usize = 256 << 10;
/// The limits of RocksDB's own log, which serves post-mortems.
const INFO_LOG_FILES_MAX: usize = 2;
const INFO_LOG_BYTES_MAX: usize = 4 << 20;
const BYTES_PER_SYNC: u64 = 1 << 20;
/// While everything is read once, only indexes are worth caching.
const SCRUB_CACHE_BYTES: usize = 4 << 20;

/// Returns the options for all databases of a node. Their copies share the block cache.
pub(crate) fn options(store: &StoreOptions) -> Options {
    let compaction_bytes = store.disk.plan().compaction_bytes;
    let file_bytes = compaction_bytes / FILES_PER_COMPACTION;
    // The crate has no functions for these options.
    let by_name = [FILES_OF_ONE_KIND, UNCACHE_DELETED_FILES, FLUSH_AFTER_RANGE_DELETIONS].join(";");
    let mut options = Options::default().get_options_from_string(by_name).expect("RocksDB has them");
    options.set_block_based_table_factory(&table(store.block_cache_bytes));
    options.set_compression_per_level(&COMPRESSION_PER_LEVEL);
    let is_disk_large = compaction_bytes == DiskPlan::UNLIMITED.compaction_bytes;
    options.set_write_buffer_size(match is_disk_large {
        true => store.write_buffer_bytes,
        false => store.write_buffer_bytes.min(file_bytes as usize),
    });
    options.set_max_write_buffer_number(MEMTABLES_MAX);
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    options.set_max_compaction_bytes(compaction_bytes);
    options.set_max_bytes_for_level_base(compaction_bytes);
    options.set_target_file_size_base(file_bytes);
    options.set_manifest_preallocation_size(MANIFEST_PREALLOCATION_BYTES);
    options.set_max_manifest_file_size(MANIFEST_BYTES);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_paranoid_checks(true);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(INFO_LOG_FILES_MAX);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options
}

/// Returns the options for a scrub. It gets a small block cache of its own, so that cached blocks do not hide what is on the disk.
pub(super) fn for_scrub(options: &Options) -> Options {
    let mut options = options.clone();
    options.set_block_based_table_factory(&table(SCRUB_CACHE_BYTES));
    options
}

fn table(block_cache_bytes: usize) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(block_cache_bytes));
    table.set_block_size(BLOCK_BYTES);
    table.set_format_version(TABLE_FORMAT);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    // Indexes and filters go into the block cache, so that it bounds their memory, too.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // They are split into small blocks. Otherwise a cache miss would read a file's whole filter, a megabyte or more, for one write.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rocksdb::{WriteBatch, DB};

    use super::*;

    fn with_database(test: impl FnOnce(&DB)) {
        let (dir, mut options) = (tempfile::tempdir().unwrap(), options(&StoreOptions::default()));
        options.create_if_missing(true);
        test(&DB::open(&options, dir.path()).unwrap());
    }

    fn property(db: &DB, name: &str) -> u64 {
        db.property_int_value(format!("rocksdb.{name}").as_str()).unwrap().unwrap()
    }

    #[test]
    fn range_deletions_do_not_pile_up() {
        with_database(|db| {
            for end in 1..500_u16 {
                let mut batch = WriteBatch::default();
                batch.delete_range([0, 0], end.to_be_bytes());
                db.write(batch).unwrap();
                assert!(property(db, "num-entries-active-mem-table") < 100);
            }
        });
    }

    #[test]
    fn deleted_files_leave_the_block_cache_and_the_manifest() {
        with_database(|db| {
            let rewrite = || {
                // The manifest has the first and the last key of each file.
                db.put([0; 8_000], "").unwrap();
                (0..5_000_u16)
                    .for_each(|key| db.put([&[0, 1][..], &key.to_be_bytes()].concat(), "").unwrap());
                db.compact_range(None::<&[u8]>, None::<&[u8]>);
                property(db, "block-cache-usage")
            };
            let usage: Vec<u64> = (0..60).map(|_| rewrite()).collect();
            assert!(usage[59] <= 2 * usage[9], "{usage:?}");
            let files = std::fs::read_dir(db.path()).unwrap().map(Result::unwrap);
            let manifests = files.filter(|file| file.file_name().to_string_lossy().starts_with("MANIFEST"));
            assert!(
                manifests.map(|file| file.metadata().unwrap().len()).max().unwrap()
                    < 2 * MANIFEST_BYTES as u64
            );
        });
    }
}
