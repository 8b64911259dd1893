//! Ends the sessions of a node in etcd's place after their TTL. As in etcd, a use extends a session only on the node that sees it.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use vaultdb_kv::Session;

/// A session that is forgotten counts from its sign-in again, so it may end early, but never late.
const SESSIONS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionTtl {
    AfterLastUse(Duration),
    AfterSignIn(Duration),
}

impl SessionTtl {
    /// That of both kinds of etcd's tokens.
    pub const DEFAULT: Duration = Duration::from_secs(300);
}

/// The Unix time in milliseconds at which each session was last used.
pub(crate) struct SessionUses(Mutex<LruCache<Session, u64>>);

impl SessionUses {
    pub fn new() -> Self {
        Self(LruCache::sparse(SESSIONS_MAX).into())
    }

    /// Notes the use of a genuine session. Returns `false` if it has expired.
    pub fn admit(&self, session: Session, ttl: SessionTtl, now_ms: u64) -> bool {
        let Some(issued_ms) = session.issued_ms else { return true };
        let since = |time_ms| Duration::from_millis(now_ms.saturating_sub(time_ms));
        match ttl {
            SessionTtl::AfterSignIn(ttl) => since(issued_ms) < ttl,
            SessionTtl::AfterLastUse(ttl) => {
                let mut uses = self.0.lock();
                let is_alive = since(*uses.peek(&session).unwrap_or(&issued_ms)) < ttl;
                if is_alive {
                    uses.put(session, now_ms);
                }
                is_alive
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_use_in_time_extends_a_session() {
        let (session, second) =
            (Session::unverified("vdbu_YQ.stamp~1000.mac").expect("well formed"), Duration::from_secs(1));
        for (ttl, expected) in [
            (SessionTtl::AfterLastUse(second), [true, true, false, false]),
            (SessionTtl::AfterSignIn(second), [true, false, false, false]),
        ] {
            let uses = SessionUses::new();
            assert_eq!(
                [1_999, 2_998, 3_998, 3_999].map(|now_ms| uses.admit(session.clone(), ttl, now_ms)),
                expected
            );
        }
    }
}
