//! Errors of invalid requests.

use thiserror::Error;

use crate::limits::{
    BATCH_BYTES_MAX, BATCH_PAIRS_MAX, IDEMPOTENCY_KEY_BYTES_MAX, KEY_BYTES_MAX, NODE_NAME_BYTES_MAX,
    TXN_DEPTH_MAX, TXN_LIST_MAX, TXN_PARTS_MAX,
};

/// Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadInput {
    #[error("a key must have at least one byte")]
    EmptyKey,
    #[error("the key has {bytes} bytes, the limit is {KEY_BYTES_MAX}")]
    KeyTooLarge { bytes: usize },
    #[error("the value has {bytes} bytes, the limit is {limit}")]
    ValueTooLarge { bytes: usize, limit: usize },
    #[error("the write has {pairs} pairs, the limit is {BATCH_PAIRS_MAX}")]
    TooManyPairs { pairs: usize },
    #[error("the write has {bytes} bytes of keys and values, the limit is {BATCH_BYTES_MAX}")]
    BatchTooLarge { bytes: usize },
    #[error("the write has no pairs")]
    EmptyBatch,
    #[error(
        "the transaction is too long: the limits are {TXN_LIST_MAX} comparisons or operations per list, {TXN_PARTS_MAX} in all, \
         and {TXN_DEPTH_MAX} levels"
    )]
    TooManyOperations,
    #[error("the transaction sets the key \"{key}\" twice, or sets and deletes it")]
    DuplicateKey { key: String },
    #[error("an idempotency key has 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters")]
    IdempotencyKey,
    #[error("\"{}\" is not a node name: 1 to {NODE_NAME_BYTES_MAX} letters, digits, '-', '_' or '.'", name.escape_debug())]
    NodeName { name: String },
    #[error("\"{}\" is not an address of the form host:port", address.escape_debug())]
    Address { address: String },
    #[error("{name}: {reason}")]
    Parameter { name: &'static str, reason: String },
}
