//! Decodes the votes of other nodes, for `#[serde(deserialize_with)]`.
//!
//! Invariant: no message can end elections for good. A node adopts each higher term that it sees, so a term near the largest number
//! would leave no later one. Terms must therefore not be ahead of the clock. An election takes longer than a millisecond: honest
//! terms never catch up with it, and after the highest term that anyone may claim, the next one is allowed a millisecond later. If
//! clocks differ, it is allowed later by the difference.

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use vaultdb_kv::unix_ms;
use vaultdb_storage::Vote;

/// Up to here terms do not depend on the clock: with one election per millisecond it lasts for 34 years.
const TERM_ALWAYS: u64 = 1 << 40;

/// Of any node.
pub fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vote, D::Error> {
    let vote = Vote::deserialize(deserializer)?;
    match vote.term <= unix_ms().max(TERM_ALWAYS) {
        true => Ok(vote),
        false => Err(D::Error::custom("the term is impossibly high")),
    }
}

/// Of a node that has won its election.
pub fn decode_leader<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vote, D::Error> {
    decode(deserializer).and_then(|vote| expect(vote, true))
}

/// Of a node that asks for votes.
pub fn decode_candidate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vote, D::Error> {
    decode(deserializer).and_then(|vote| expect(vote, false))
}

fn expect<E: Error>(vote: Vote, committed: bool) -> Result<Vote, E> {
    match vote.committed == committed {
        true => Ok(vote),
        false => Err(E::custom("the state of the vote does not match the type of the message")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_entry;

    #[derive(Deserialize)]
    struct Any(#[serde(deserialize_with = "decode")] Vote);
    #[derive(Deserialize)]
    struct Leader(#[serde(deserialize_with = "decode_leader")] Vote);
    #[derive(Deserialize)]
    struct Candidate(#[serde(deserialize_with = "decode_candidate")] Vote);

    fn term<T: for<'de> Deserialize<'de>>(vote: Vote, unwrap: impl Fn(T) -> Vote) -> Option<u64> {
        log_entry::decode(&log_entry::encode(&vote)).ok().map(|decoded| unwrap(decoded).term)
    }

    /// Also right after someone claimed the highest term that is believed.
    #[test]
    fn there_is_always_a_next_term() {
        let any = |term_of| term(Vote { term: term_of, node_id: 1, committed: false }, |Any(vote)| vote);
        for believed in [0, TERM_ALWAYS, unix_ms()] {
            assert_eq!(any(believed), Some(believed));
        }
        for absurd in [unix_ms() + 3_600_000, u64::MAX - 1, u64::MAX] {
            assert_eq!(any(absurd), None);
        }
        let highest = unix_ms();
        while unix_ms() == highest {
            std::thread::yield_now();
        }
        assert_eq!(any(highest + 1), Some(highest + 1));
    }

    #[test]
    fn only_a_candidate_asks_for_votes() {
        for committed in [false, true] {
            let vote = Vote { term: 3, node_id: 1, committed };
            assert_eq!(term(vote, |Leader(vote)| vote).is_some(), committed);
            assert_eq!(term(vote, |Candidate(vote)| vote).is_some(), !committed);
        }
    }
}
