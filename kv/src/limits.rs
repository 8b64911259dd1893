//! Limits of requests.

/// Earlier releases cannot decode a longer key, and a key must fit into a URL and into 13 bits of a backup (ADR 32).
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// The size of a whole request in etcd, so that every value of an etcd with its defaults fits.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 1536 * 1024;
/// No node may be configured to accept larger values. They are sent whole between nodes, and delay what follows them.
pub const VALUE_BYTES_MAX_MAX: usize = 16 * 1024 * 1024;
pub const BATCH_PAIRS_MAX: usize = 128;
/// Keys and values of one atomic write.
pub const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Comparisons of a transaction, and operations of each branch. Nested transactions share what is left.
pub const TXN_LIST_MAX: usize = 128;
/// In etcd's place, `--max-txn-ops` raises that limit up to this.
pub const TXN_LIST_MAX_MAX: usize = 10_000;
pub const TXN_PARTS_MAX: usize = txn_parts_max(TXN_LIST_MAX);
pub const TXN_DEPTH_MAX: usize = 16;
/// Keys that a transaction compares. Like the next two limits, it decides outcomes: a change needs a new cluster version.
/// Before [`LARGE_DELETES`](crate::version::LARGE_DELETES), those that it deletes count as well.
pub const TXN_KEYS_MAX: usize = 1_000_000;
/// The size of these keys and their values.
pub const TXN_KEY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Keys that a transaction deletes. The changes of a revision are numbered with 32 bits.
pub const DELETE_KEYS_MAX: u32 = 4_000_000_000;
/// Memory for what a transaction reads.
pub const TXN_ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;
/// As in etcd.
pub const TTL_SECONDS_MAX: u64 = 9_000_000_000;
/// Like the next two limits, it decides outcomes: a change needs a new cluster version.
pub const LEASES_MAX: usize = 1_000_000;
/// The names of all keys that have a lease, with 96 bytes more for each.
pub const LEASED_KEY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A lease with more keys, or with more than [`BATCH_BYTES_MAX`], ends in several revisions.
pub const LEASE_PART_KEYS_MAX: usize = 1_000;
/// In one log entry.
pub const LEASE_UPDATES_MAX: usize = 1_000;
/// Changes of the source's keys in one log entry.
pub const FOLLOW_CHANGES_MAX: usize = 10_000;
/// Keys that one copy of the source changes. They take the numbers above [`DELETE_KEYS_MAX`].
pub const COPY_KEYS_MAX: u32 = 250_000_000;
pub const SOURCE_URLS_MAX: usize = 16;
pub const SOURCE_URL_BYTES_MAX: usize = 512;
/// Certificates, key, user and password together. A system's bundle of authorities fits.
pub const SOURCE_CREDENTIAL_BYTES_MAX: usize = 512 * 1024;
/// Clusters that a source follows, directly or not.
pub const UPSTREAM_CLUSTERS_MAX: usize = 16;
pub const HALT_REASON_BYTES_MAX: usize = 2 * 1024;
pub const NOTE_BYTES_MAX: usize = 200;
/// The log of changes names this many keys of a revision, and only counts the others.
pub const LOG_KEYS_MAX: usize = 16;
/// A watch may have this many prefixes.
pub const WATCH_PREFIXES_MAX: usize = 64;
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// Revisions in one `If-Match` or `If-None-Match`.
pub const CONDITION_TAGS_MAX: usize = 16;
/// For `?timeout=`.
pub const REQUEST_TIMEOUT_MS_DEFAULT: u64 = 5_000;
pub const REQUEST_TIMEOUT_MS_MAX: u64 = 60_000;
/// The size of one file of the Raft log.
pub const WAL_SEGMENT_BYTES_DEFAULT: usize = 16 << 20;
/// For `?limit=`.
pub const LIST_ITEMS_DEFAULT: usize = 1_000;
pub const LIST_ITEMS_MAX: usize = 10_000;
/// Keys and values of one page.
pub const LIST_BYTES_MAX: usize = 4 * 1024 * 1024;
pub const NODE_NAME_BYTES_MAX: usize = 64;
/// A DNS name (RFC 1035) and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// The random id of a data directory: twice a UUID in text.
pub const INSTANCE_BYTES_MAX: usize = 72;
/// Revisions that a forced cluster may skip. Up to here, JSON in a browser distinguishes whole numbers.
pub const BUMP_REVISION_MAX: u64 = 1 << 53;
/// Of one kind, in one access token.
pub const GRANT_PREFIXES_MAX: usize = 64;
/// The sum of their lengths.
pub const GRANT_PREFIX_BYTES_MAX: usize = 8 * 1024;
pub const TOKENS_MAX: usize = 10_000;
pub const CLUSTER_SECRET_BYTES_MIN: usize = 32;
/// While a cluster secret is replaced, the nodes know two.
pub const CLUSTER_SECRETS_MAX: usize = 8;

/// All comparisons and operations of a transaction, nested ones included.
pub const fn txn_parts_max(list_max: usize) -> usize {
    4 * if list_max > TXN_LIST_MAX { list_max } else { TXN_LIST_MAX }
}
