//! Limits how many requests per second this node takes from each token, user and certificate.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use vaultdb_kv::access::{Principal, TokenHash};
use vaultdb_kv::limits::TOKENS_MAX;

/// A token that was idle for this long may send the requests of this time at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct RateExceeded {
    pub per_second: u32,
}

/// A token bucket for each access token.
#[derive(Debug)]
pub struct RateLimits {
    /// Requests; `None` if there is no limit.
    per_second: Option<u32>,
    /// When each bucket is full again. A full one is the same as none.
    full_at: Mutex<HashMap<TokenHash, Instant>>,
}

impl RateLimits {
    pub fn new(per_second: Option<u32>) -> Self {
        Self { per_second, full_at: Mutex::default() }
    }

    /// Other nodes have no limit.
    pub(crate) fn admit_principal(&self, who: &Principal, now: Instant) -> Result<(), RateExceeded> {
        who.rate_key().map_or(Ok(()), |key| self.admit(&key, now))
    }

    fn admit(&self, token: &TokenHash, now: Instant) -> Result<(), RateExceeded> {
        let Some(per_second) = self.per_second else { return Ok(()) };
        // No change of the map can panic halfway.
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        if full_at.len() >= TOKENS_MAX {
            full_at.retain(|_, full_at| *full_at > now);
        }
        let full = full_at.get(token).map_or(now, |full_at| now.max(*full_at)) + BURST / per_second.max(1);
        if full > now + BURST {
            return Err(RateExceeded { per_second });
        }
        full_at.insert(*token, full);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each token has its own limit, and gets new requests as time goes on.
    #[test]
    fn tokens_are_limited() {
        let (limits, now) = (RateLimits::new(Some(4)), Instant::now());
        let admitted = |token: u8, at| (0..9).filter(|_| limits.admit(&[token; 32], at).is_ok()).count();
        assert_eq!((admitted(1, now), admitted(2, now)), (4, 4));
        assert_eq!(admitted(1, now + BURST / 2), 2);
        assert_eq!(admitted(1, now + BURST * 9), 4);
    }

    /// Tokens that are not used any more take no memory.
    #[test]
    fn memory_is_bounded() {
        let (limits, start) = (RateLimits::new(Some(1)), Instant::now());
        for second in 0..3 {
            for number in 0..TOKENS_MAX as u64 {
                let mut token = [second; 32];
                token[..8].copy_from_slice(&number.to_be_bytes());
                limits.admit(&token, start + BURST * 2 * u32::from(second)).expect("the first request");
            }
            assert!(limits.full_at.lock().expect("no panic").len() <= TOKENS_MAX);
        }
    }
}
