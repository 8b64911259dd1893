//! Divides the keys of a prefix into batches. A delete takes a key or a prefix, but no other range, so a batch is a list of those.
//!
//! Invariant: every piece begins with the prefix of the command, and the pieces are disjoint and in key order.

use std::collections::VecDeque;

use vaultdb_client::{Keys, Operation};
use vaultdb_kv::limits::TXN_LIST_MAX;

/// Other writes wait while a node applies a batch, so it stays small even if there is space for more.
pub const BATCH_KEYS_MAX: u64 = 10_000;

/// What one operation of a batch deletes.
#[derive(Debug, Clone)]
pub enum Piece {
    Key(Vec<u8>),
    Prefix(Vec<u8>),
}

impl Piece {
    pub fn keys(&self) -> Keys {
        match self {
            Piece::Key(key) => Keys::one(key),
            Piece::Prefix(prefix) => Keys::prefix(prefix),
        }
    }

    pub fn deletion(&self) -> Operation {
        match self {
            Piece::Prefix(prefix) if prefix.is_empty() => Operation::delete_all(),
            _ => Operation::delete(self.keys()),
        }
    }
}

pub enum Step {
    /// This prefix has too many keys for a batch.
    Split(Vec<u8>),
    Delete(Batch),
}

pub struct Batch {
    pub pieces: Vec<Piece>,
    /// The pieces had this many keys when they were counted.
    pub keys: u64,
}

pub struct Plan {
    /// What is left to delete, with the number of keys in each piece. A split adds at most 257 pieces, and makes a prefix longer.
    pending: VecDeque<(Piece, u64)>,
    /// The limit for the next batch. It is 0 after a batch of one key has failed. That piece is then split, too, because it may have
    /// grown since its count.
    batch_keys_max: u64,
}

impl Plan {
    pub fn new(prefix: &[u8], keys: u64) -> Self {
        let whole = (keys > 0).then(|| (Piece::Prefix(prefix.to_vec()), keys));
        Self { pending: whole.into_iter().collect(), batch_keys_max: BATCH_KEYS_MAX }
    }

    /// Returns `None` once all pieces are deleted.
    pub fn next_step(&self) -> Option<Step> {
        let mut batch = match self.pending.front()? {
            (Piece::Prefix(prefix), keys) if *keys > self.batch_keys_max => {
                return Some(Step::Split(prefix.clone()));
            }
            (piece, keys) => Batch { pieces: vec![piece.clone()], keys: *keys },
        };
        for (piece, keys) in self.pending.iter().take(TXN_LIST_MAX).skip(1) {
            if batch.keys + keys > self.batch_keys_max {
                break;
            }
            batch.pieces.push(piece.clone());
            batch.keys += keys;
        }
        Some(Step::Delete(batch))
    }

    /// Replaces the prefix of [`Step::Split`] by its counted pieces.
    pub fn finish_split(&mut self, pieces: Vec<(Piece, u64)>) {
        self.pending.pop_front();
        for counted in pieces.into_iter().rev().filter(|(_, keys)| *keys > 0) {
            self.pending.push_front(counted);
        }
        // With a limit of 0, a prefix of one key would be split for ever.
        self.batch_keys_max = self.batch_keys_max.max(1);
    }

    /// Removes the pieces of [`Step::Delete`], and lets the next batch be twice as large.
    pub fn finish_batch(&mut self, batch: &Batch) {
        self.pending.drain(..batch.pieces.len());
        self.batch_keys_max = (2 * self.batch_keys_max).clamp(1, BATCH_KEYS_MAX);
    }

    /// Keeps the pieces of a batch that has failed, and lets the next one be half as large.
    pub fn shrink_below(&mut self, batch: &Batch) {
        self.batch_keys_max = batch.keys / 2;
    }
}

/// Returns pieces that cover all keys from `first` to `last`, by the first byte in which these two differ.
///
/// Each piece begins with all that the two have in common, so it stays within any prefix of both.
pub fn split(first: &[u8], last: &[u8]) -> Vec<Piece> {
    // The two are read one after the other, so other writers can reverse their order.
    let low = first.min(last);
    let high = first.max(last);
    let shared_bytes = low.iter().zip(high).take_while(|(left, right)| left == right).count();
    let shared = &low[..shared_bytes];
    // A node checks its space only for the delete of a prefix, so a key is named as one wherever that means the same.
    let Some(&high_byte) = high.get(shared_bytes) else { return vec![Piece::Prefix(shared.to_vec())] };
    let low_byte = low.get(shared_bytes).copied();
    let shared_key = low_byte.is_none().then(|| Piece::Key(shared.to_vec()));
    let prefixes = (low_byte.unwrap_or(0)..=high_byte).map(|byte| Piece::Prefix([shared, &[byte]].concat()));
    shared_key.into_iter().chain(prefixes).collect()
}
