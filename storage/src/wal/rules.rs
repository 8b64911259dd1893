//! Which votes and entries a Raft log accepts. A refused operation changes nothing.

use std::io;

use crate::types::{LogId, Vote};

/// Accepts a later term; in the same term only the same vote, or the leader that won. Anything else would be a second
/// vote in one term.
fn vote_may_follow(vote: Vote, next: Vote) -> bool {
    let is_winner = next.committed && !vote.committed;
    next.term > vote.term || next == vote || (next.term == vote.term && is_winner)
}

pub fn check_vote(saved: Option<Vote>, next: Vote) -> io::Result<()> {
    match saved {
        Some(saved) if !vote_may_follow(saved, next) => {
            Err(refused(format!("vote {next:?} does not follow {saved:?}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Entries must follow the last one without a gap. An empty log that was never purged may begin at any index.
pub(crate) fn check_append(mut last: Option<LogId>, entries: impl Iterator<Item = LogId>) -> io::Result<()> {
    for id in entries {
        let follows = last.is_none_or(|last| id.index == last.index + 1 && id.term >= last.term);
        if !follows {
            return Err(refused(format!("entry {id:?} does not follow {last:?}")));
        }
        last = Some(id);
    }
    Ok(())
}

pub(crate) fn refused(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_vote_per_term() {
        let vote = |term, node_id, committed| Vote { term, node_id, committed };
        let saved = vote(2, 5, false);
        for good in [saved, vote(2, 5, true), vote(2, 3, true), vote(3, 1, false)] {
            assert!(vote_may_follow(saved, good), "{good:?}");
        }
        for bad in [vote(2, 6, false), vote(2, 4, false), vote(1, 9, true)] {
            assert!(!vote_may_follow(saved, bad), "{bad:?}");
        }
        let won = vote(2, 5, true);
        for bad in [vote(2, 5, false), vote(2, 6, true), vote(2, 6, false)] {
            assert!(!vote_may_follow(won, bad), "{bad:?}");
        }
    }
}
