//! Hashes and checks passwords with bcrypt, which takes tens of milliseconds by design.
//!
//! Invariant: it runs on the blocking pool, one password at a time for the whole node, so that sign-ins take at most one core.
//! Outcomes are remembered, because clients repeat their passwords: the Go client for each stream, and one with an old password for ever.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout_at;
use vaultdb_consensus::tasks::spawn_blocking;
use vaultdb_kv::access::{token_hash, TokenHash};
use vaultdb_kv::cluster_secret::random_bytes;
use vaultdb_kv::users::PasswordHash;
use vaultdb_kv::ReadError;

/// bcrypt would ignore the rest.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// etcd's default.
const COST: u32 = 10;
/// Passwords that wait for their turn.
const WAITING_MAX: usize = 256;
/// Different wrong passwords from one address: for one name, and for all.
const FAILURES_OF_NAME: Allowance = Allowance { burst: 10, interval: Duration::from_secs(1) };
const FAILURES_OF_ADDRESS: Allowance = Allowance { burst: 50, interval: Duration::from_millis(250) };
/// With more buckets, the full ones are forgotten. Each failure takes a turn, so far fewer can be in use.
const BUCKETS_MAX: usize = 10_000;
/// Right passwords that are remembered, and as many wrong ones.
const REMEMBERED_MAX: NonZeroUsize = NonZeroUsize::new(10_000).expect("it is not zero");

/// Of a token bucket.
#[derive(Clone, Copy)]
struct Allowance {
    burst: u32,
    interval: Duration,
}

pub(crate) struct Passwords {
    turn: Arc<Semaphore>,
    waiting: Semaphore,
    failures: Arc<Failures>,
    outcomes: Arc<Outcomes>,
}

/// Digests of earlier attempts. Each covers the stored hash with its salt, so a new password makes all of them worthless.
struct Outcomes {
    right: Mutex<LruCache<TokenHash, ()>>,
    /// Apart from the right ones, so that guesses do not push those out.
    wrong: Mutex<LruCache<TokenHash, ()>>,
}

impl Passwords {
    pub(crate) fn new() -> Self {
        let remembered = || Mutex::new(LruCache::sparse(REMEMBERED_MAX));
        Self {
            turn: Semaphore::new(1).into(),
            waiting: Semaphore::new(WAITING_MAX),
            failures: Arc::default(),
            outcomes: Arc::new(Outcomes { right: remembered(), wrong: remembered() }),
        }
    }

    pub(crate) async fn hash(&self, password: String, deadline: Instant) -> Result<PasswordHash, ReadError> {
        let turn = self.wait_for_turn(deadline).await?;
        let random = random_bytes().map_err(|_| ReadError::Unavailable)?;
        let salt = *random.first_chunk().expect("there are 32 bytes");
        run(turn, move || hash_with_salt(&password, salt)).await
    }

    /// Without a hash it takes as long as with one, so that nobody learns which users exist.
    ///
    /// # Errors
    /// [`ReadError::Overloaded`] if too many wait, or the client has failed too often.
    pub(crate) async fn verify(
        &self,
        (client, name): (IpAddr, &str),
        password: String,
        hash: Option<PasswordHash>,
        deadline: Instant,
    ) -> Result<bool, ReadError> {
        let failures = self.failures.clone();
        let buckets = self.failures.buckets(client, name);
        let outcomes = self.outcomes.clone();
        let attempt = format!("{:?}", (name, hash.as_ref().map(PasswordHash::bcrypt), &password));
        // With the address, so that nobody learns what others have tried.
        let mistake = token_hash(&format!("{client}{attempt}"));
        let attempt = token_hash(&attempt);
        // To repeat a wrong password is no guess. So a client with an old one does not lock out its neighbors.
        let is_repeated = || outcomes.wrong.lock().get(&mistake).is_some();
        if is_repeated() {
            return Ok(false);
        }
        failures.check(&buckets, Instant::now())?;
        let turn = self.wait_for_turn(deadline).await?;
        // Earlier sign-ins in the queue may have made the same mistake, or used the allowance up.
        if is_repeated() {
            return Ok(false);
        }
        failures.check(&buckets, Instant::now())?;
        // Only in its turn: a guess that is not found here must be counted before the next one is looked up.
        if outcomes.right.lock().get(&attempt).is_some() {
            return Ok(true);
        }
        let verify = move || {
            let is_right = match hash {
                Some(hash) => bcrypt::verify(&password, hash.bcrypt()).unwrap_or(false),
                None => {
                    std::hint::black_box(hash_with_salt(&password, [0; 16]));
                    false
                }
            } && password.len() <= PASSWORD_BYTES_MAX;
            // Here, so that it also counts if the client has left.
            if is_right {
                outcomes.right.lock().put(attempt, ());
            } else {
                failures.count(&buckets, Instant::now());
                outcomes.wrong.lock().put(mistake, ());
            }
            is_right
        };
        run(turn, verify).await
    }

    async fn wait_for_turn(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, ReadError> {
        let _place = self.waiting.try_acquire().map_err(|_| ReadError::Overloaded)?;
        let turn = timeout_at(deadline.into(), self.turn.clone().acquire_owned()).await;
        Ok(turn.map_err(|_| ReadError::Overloaded)?.expect("it is never closed"))
    }
}

/// The work keeps the turn, because it goes on if its request is dropped.
async fn run<T: Send + 'static>(
    turn: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ReadError> {
    let with_turn = move || {
        let _turn = turn;
        work()
    };
    spawn_blocking(with_turn).await.map_err(|_| ReadError::Unavailable)
}

fn hash_with_salt(password: &str, salt: [u8; 16]) -> PasswordHash {
    PasswordHash(bcrypt::hash_with_salt(password, COST, salt).expect("the cost is valid").to_string())
}

/// A token bucket for each source of wrong passwords.
#[derive(Default)]
struct Failures {
    keys: RandomState,
    /// When each bucket is full again. A full one is the same as none.
    full_at: Mutex<HashMap<u64, Instant>>,
}

type Buckets = [(u64, Allowance); 2];

impl Failures {
    fn buckets(&self, client: IpAddr, name: &str) -> Buckets {
        let client = match client.to_canonical() {
            // One host may have a whole network of 64 bits.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        };
        [
            (self.keys.hash_one((client, name)), FAILURES_OF_NAME),
            (self.keys.hash_one(client), FAILURES_OF_ADDRESS),
        ]
    }

    fn check(&self, buckets: &Buckets, now: Instant) -> Result<(), ReadError> {
        let full_at = self.full_at.lock();
        let has_room = |(key, Allowance { burst, interval }): &(u64, Allowance)| {
            full_at.get(key).is_none_or(|full_at| *full_at + *interval <= now + *interval * *burst)
        };
        buckets.iter().all(has_room).then_some(()).ok_or(ReadError::Overloaded)
    }

    fn count(&self, buckets: &Buckets, now: Instant) {
        let mut full_at = self.full_at.lock();
        if full_at.len() >= BUCKETS_MAX {
            full_at.retain(|_, full_at| *full_at > now);
        }
        for (key, allowance) in buckets {
            let full_at = full_at.entry(*key).or_insert(now);
            *full_at = now.max(*full_at) + allowance.interval;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use futures::FutureExt;

    use super::*;

    fn far() -> Instant {
        Instant::now() + Duration::from_secs(600)
    }

    #[test]
    fn failures_are_limited_by_name_and_by_address() {
        let (failures, start) = (Failures::default(), Instant::now());
        let attempts = |client: &str, name: &str, now| {
            let buckets = failures.buckets(client.parse().expect("an address"), name);
            let admitted = (0..99).take_while(|_| failures.check(&buckets, now).is_ok());
            admitted.inspect(|_| failures.count(&buckets, now)).count()
        };
        let names = ["a", "b", "c", "d", "e", "f"];
        assert_eq!(names.map(|name| attempts("192.0.2.1", name, start)), [10, 10, 10, 10, 10, 0]);
        assert_eq!(attempts("::ffff:192.0.2.1", "g", start), 0);
        assert_eq!(attempts("192.0.2.2", "a", start), 10);
        assert_eq!(attempts("192.0.2.1", "a", start + Duration::from_secs(2)), 2);
        let hosts = ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"];
        assert_eq!(hosts.map(|client| attempts(client, "a", start)), [10, 0, 10]);
    }

    #[tokio::test]
    async fn only_the_whole_password_is_right() {
        let (passwords, longest) = (Passwords::new(), "p".repeat(PASSWORD_BYTES_MAX));
        let hash = passwords.hash(longest.clone(), far()).await.expect("a hash");
        assert_ne!(passwords.hash(longest.clone(), far()).await, Ok(hash.clone()), "each has its own salt");
        let verify = |password: &str, hash| {
            passwords.verify(([127, 0, 0, 1].into(), "a"), password.into(), hash, far())
        };
        assert_eq!(verify(&longest, Some(hash.clone())).await, Ok(true));
        assert_eq!(verify(&longest, None).await, Ok(false));
        for wrong in [&longest[1..], &format!("{longest}p"), ""] {
            assert_eq!(verify(wrong, Some(hash.clone())).await, Ok(false), "{wrong}");
        }
    }

    #[tokio::test]
    async fn the_queue_and_the_wait_are_limited() {
        let passwords = Passwords::new();
        let _busy = passwords.wait_for_turn(far()).await.expect("the first turn");
        assert_eq!(passwords.hash("p".into(), Instant::now()).await, Err(ReadError::Overloaded));
        let waits = (0..WAITING_MAX).map(|_| tokio::task::unconstrained(passwords.wait_for_turn(far())));
        let mut waiting = waits.map(Box::pin).collect::<Vec<_>>();
        assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert_eq!(passwords.hash("p".into(), far()).now_or_never(), Some(Err(ReadError::Overloaded)));
    }

    /// Otherwise a client could make a whole queue of guesses at once.
    #[tokio::test]
    async fn guesses_that_wait_obey_the_limit() {
        let (passwords, client) = (Passwords::new(), IpAddr::from([127, 0, 0, 1]));
        let guesses =
            (0..WAITING_MAX).map(|guess| passwords.verify((client, "a"), guess.to_string(), None, far()));
        let outcomes = join_all(guesses).await;
        assert_eq!(outcomes[..10], vec![Ok(false); 10]);
        assert!(outcomes.contains(&Err(ReadError::Overloaded)));
    }

    #[tokio::test]
    async fn an_old_password_does_not_lock_out_the_new_one() {
        let (passwords, client) = (Passwords::new(), IpAddr::from([127, 0, 0, 1]));
        let hash = async |password: &str| passwords.hash(password.into(), far()).await.ok();
        let (old, new) = (hash("old").await, hash("new").await);
        let verify = |password: &str, hash: &Option<_>| {
            passwords.verify((client, "a"), password.into(), hash.clone(), far())
        };
        assert_eq!((verify("old", &old).await, verify("new", &old).await), (Ok(true), Ok(false)));
        assert_eq!(join_all((0..200).map(|_| verify("old", &new))).await, vec![Ok(false); 200]);
        assert_eq!(verify("new", &new).await, Ok(true));
    }

    /// Otherwise a client beyond its limit could go on guessing, and tell the right password by its success.
    #[tokio::test]
    async fn a_remembered_password_needs_no_hashing_but_obeys_the_limit() {
        let (passwords, client) = (Passwords::new(), IpAddr::from([127, 0, 0, 1]));
        let hash = passwords.hash("right".into(), far()).await.ok();
        let verify = || passwords.verify((client, "a"), "right".into(), hash.clone(), far());
        assert_eq!(verify().await, Ok(true));
        assert_eq!(verify().now_or_never(), Some(Ok(true)));
        let buckets = passwords.failures.buckets(client, "a");
        (0..100).for_each(|_| passwords.failures.count(&buckets, Instant::now()));
        assert_eq!(verify().await, Err(ReadError::Overloaded));
    }
}
