//! Shortens a new leader's search for the end of a follower's log.
//!
//! openraft bisects the whole log, with a round trip for each step, and commits nothing meanwhile. But most followers lack only the
//! last few entries. So the follower is asked once for an entry near the end, and the steps before that entry are answered here.
//!
//! Invariant: such an answer reports only what the follower has confirmed to this leader. It accepts none of the step's entries, so
//! openraft does not count it as a new confirmation of the leader, on which reads would rely.

use std::future::Future;

use vaultdb_storage::LogId;

use crate::transport::message::AppendAnswer;

/// How far before the end of the log the entry is. A follower outside the last leader's quorum lacks the entries of one pause.
pub const DISTANCE_ENTRIES: u64 = 256;

pub struct KnownPrefix {
    /// The entry to ask for, until the follower has answered.
    guess: Option<LogId>,
    /// The follower has the log up to here.
    confirmed: Option<LogId>,
    /// The last step that was answered here. If openraft repeats it, it wants the entries sent.
    skipped: Option<LogId>,
}

impl KnownPrefix {
    /// `guess` must be in the leader's log: a follower with another entry at that index deletes it.
    pub fn new(guess: Option<LogId>) -> Self {
        Self { guess, confirmed: None, skipped: None }
    }

    /// Whether the append of the entries after `prev` up to `last` need not be sent. `ask` sends an empty append after an entry.
    pub async fn skips<E, F: Future<Output = Result<AppendAnswer, E>>>(
        &mut self,
        prev: LogId,
        last: LogId,
        ask: impl FnOnce(LogId) -> F,
    ) -> Result<bool, E> {
        if let Some(guess) = self.guess.filter(|guess| last <= *guess) {
            self.confirmed = (ask(guess).await? == AppendAnswer::Success).then_some(guess);
            self.guess = None;
        }
        Ok(Some(last) <= self.confirmed && self.skipped.replace(prev) < Some(prev))
    }
}

#[cfg(test)]
mod tests {
    use futures::future::ready;
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_steps_within_the_confirmed_log_are_skipped_and_each_only_once() {
        let id = |index| LogId { term: 1, index };
        for (answer, has_it) in [(AppendAnswer::Success, true), (AppendAnswer::Conflict, false)] {
            let mut prefix = KnownPrefix::new(Some(id(90)));
            let mut skips = |prev, answer: Result<AppendAnswer, ()>| {
                prefix.skips(id(prev), id(prev + 10), |_| ready(answer)).now_or_never().expect("ready")
            };
            assert_eq!(skips(85, Err(())), Ok(false), "nothing is asked near the end");
            assert_eq!(skips(50, Err(())), Err(()));
            assert_eq!(skips(50, Ok(answer)), Ok(has_it));
            assert_eq!([80, 80, 81].map(|prev| skips(prev, Err(()))), [Ok(has_it), Ok(false), Ok(false)]);
        }
    }
}
