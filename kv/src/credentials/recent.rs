//! The last states of the credentials. Their changes have no revision, so the history of the keys does not have them.
//!
//! Invariant: the states follow each other without a hole, and the last one is the current one.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::key::Revision;
use crate::tokens::Tokens;

const STATES_MAX: usize = 256;
/// Of all states together. They share their records, so each takes only about 150 bytes.
const RECORDS_MAX: usize = 40_000;

/// The credentials from a moment on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialsAt {
    pub tokens: Arc<Tokens>,
    /// That of the keys at that moment.
    pub revision: Revision,
    /// Unix time by the leader's clock.
    pub time_ms: u64,
    pub log_index: u64,
}

/// Only in memory. The first state may have begun before the moment that it names.
#[derive(Debug, Clone)]
pub struct RecentCredentials(VecDeque<CredentialsAt>);

impl RecentCredentials {
    pub fn new(current: CredentialsAt) -> Self {
        Self([current].into())
    }

    pub fn current(&self) -> &CredentialsAt {
        self.0.back().expect("there is always a state")
    }

    /// Oldest first.
    pub fn states(&self) -> &VecDeque<CredentialsAt> {
        &self.0
    }

    pub fn push(&mut self, state: CredentialsAt) {
        self.0.push_back(state);
        let records = |state: &CredentialsAt| state.tokens.counts().iter().sum::<usize>();
        let mut total: usize = self.0.iter().map(records).sum();
        while self.0.len() > STATES_MAX || (self.0.len() > 1 && total > RECORDS_MAX) {
            total -= self.0.pop_front().as_ref().map_or(0, records);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{token_hash, Grants, Token};

    #[test]
    fn the_oldest_states_make_room() {
        for (count, kept) in [(1, STATES_MAX), (RECORDS_MAX / 4, 4)] {
            let token = |name: String| Token {
                hash: token_hash(&name),
                name,
                grants: Grants::default(),
                expires_ms: None,
            };
            let tokens = Arc::new(Tokens::from_iter((0..count).map(|number| token(number.to_string()))));
            let at = |log_index| CredentialsAt { tokens: tokens.clone(), revision: 1, time_ms: 1, log_index };
            let mut recent = RecentCredentials::new(at(0));
            (1..=1_000).for_each(|index| recent.push(at(index)));
            assert_eq!((recent.states().len(), recent.current().log_index), (kept, 1_000));
        }
    }
}
