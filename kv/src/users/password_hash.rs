//! The hash of a password, with the sessions of that password that were ended (ADR 30).
//!
//! Invariant: a session that has ended stays ended until the password is set, which ends all sessions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// So many ended sessions are remembered one by one. Beyond that, all sessions up to the oldest of them end.
const ENDED_SESSIONS_MAX: usize = 32;

/// A password hash in the text form of bcrypt, with cost and salt.
///
/// Once a session was ended, numbers follow the hash, each after a space. The first is the lowest ID that a valid session can have. The
/// others are the higher IDs that have ended, in ascending order. Being part of the hash, they reach every backup and standby with it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(pub String);

/// The output never shows the hash, with which passwords could be guessed.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

impl PasswordHash {
    /// Returns the hash alone.
    pub fn bcrypt(&self) -> &str {
        self.0.split_once(' ').map_or(&self.0, |(hash, _)| hash)
    }

    pub(crate) fn has_ended_sessions(&self) -> bool {
        self.0.contains(' ')
    }

    pub(crate) fn has_ended(&self, id: u64) -> bool {
        let mut numbers = self.numbers();
        numbers.next().is_some_and(|lowest_valid| id < lowest_valid) || numbers.any(|ended| ended == id)
    }

    /// Returns an ID above all that have ended, even if this node's clock is behind that of another one.
    pub(crate) fn unused_id(&self) -> u64 {
        self.numbers().last().map_or(0, |highest| highest.saturating_add(1))
    }

    pub(super) fn end_session(&mut self, id: u64) {
        if self.has_ended(id) {
            return;
        }
        let mut lowest_valid = self.numbers().next().unwrap_or(0);
        let mut ended = Vec::from_iter(self.numbers().skip(1).chain([id]));
        ended.sort_unstable();
        if ended.len() > ENDED_SESSIONS_MAX {
            lowest_valid = ended.remove(0) + 1;
        }
        let ended = String::from_iter(ended.iter().map(|id| format!(" {id}")));
        self.0 = format!("{} {lowest_valid}{ended}", self.bcrypt());
    }

    fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.split(' ').skip(1).filter_map(|number| number.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ended_sessions_end_until_there_are_too_many() {
        let mut hash = PasswordHash("$2b$hash".into());
        assert!(!hash.has_ended(0));
        let ended = Vec::from_iter((1..=ENDED_SESSIONS_MAX as u64).rev().map(|number| 10 * number));
        ended.iter().for_each(|id| hash.end_session(*id));
        assert!(ended.iter().all(|id| hash.has_ended(*id)) && !hash.has_ended(5) && !hash.has_ended(15));

        hash.end_session(15);
        assert!(ended.iter().chain(&[5, 15]).all(|id| hash.has_ended(*id)));
        assert!(!hash.has_ended(11) && !hash.has_ended(hash.unused_id()));
        assert_eq!((hash.bcrypt(), hash.numbers().count()), ("$2b$hash", ENDED_SESSIONS_MAX + 1));
    }
}
