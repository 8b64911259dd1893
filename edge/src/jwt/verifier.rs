//! Verifies JWTs, and remembers the results.
//!
//! Invariant: a result is forgotten with the keys that gave it. The time and the user are checked at each use.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{decode, decode_header, Algorithm, AlgorithmFamily, Validation};
use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::{users, WorkerHandle};
use vaultdb_kv::access::{token_hash, TokenHash};
use vaultdb_kv::{unix_ms, Principal};

use super::claims::{Claims, Issuer, Refusal, Rules, JWT_BYTES_MAX};
use super::key::Key;
use super::{key_file, signatures};
use crate::denied::Denied;

/// A result takes up to 300 bytes.
const RESULTS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// A JWT has three parts, and its first encodes `{` as `e`. No token or session of VaultDB begins like that.
pub(crate) fn has_jwt_form(token: &str) -> bool {
    token.starts_with('e') && token.matches('.').count() == 2
}

/// The options of etcd's flag `--auth-token=jwt`.
#[derive(Debug, Clone, Copy)]
pub struct EtcdKey<'a> {
    pub method: &'a str,
    pub public: Option<&'a Path>,
    /// For HMAC, this file has the secret.
    pub private: Option<&'a Path>,
}

pub struct JwtVerifier {
    rules: Rules,
    current: RwLock<Arc<TrustedKeys>>,
}

impl fmt::Debug for JwtVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JwtVerifier")
    }
}

impl JwtVerifier {
    /// For a native cluster. The file is read again for as long as the result is in use.
    ///
    /// # Errors
    /// If the file has no usable key, and is not an empty JWKS.
    pub fn open(file: &Path, issuer: Issuer) -> Result<Arc<Self>, String> {
        let content = key_file::read(file).map_err(in_file(file))?;
        let keys = usable_keys(file, &content).map_err(in_file(file))?;
        let verifier = Self::new(Rules::Native(issuer), keys);
        let owner = Arc::downgrade(&verifier);
        let file = file.to_owned();
        let started =
            thread::Builder::new().name("jwt-keys".into()).spawn(move || follow_file(&owner, file, content));
        started.map(|_| verifier).map_err(|error| format!("cannot start a thread: {error}"))
    }

    /// For etcd mode. As in etcd, the first key of the file counts, and is read only once.
    ///
    /// # Errors
    /// If the method or the key cannot be used.
    pub fn of_etcd(EtcdKey { method, public, private }: EtcdKey<'_>) -> Result<Arc<Self>, String> {
        let algorithm: Algorithm =
            method.parse().map_err(|_| format!("the sign-method {method:?} is not supported"))?;
        let load = |file: Option<&Path>, parse: fn(&[u8]) -> Result<Key, String>| {
            let file = file.ok_or_else(|| format!("it names no key for {method}"))?;
            key_file::read(file)
                .and_then(|content| parse(&content)?.with_algorithm(algorithm))
                .map_err(in_file(file))
        };
        let key = if algorithm.family() == AlgorithmFamily::Hmac {
            load(private, Key::of_secret)
        } else if public.is_some() {
            load(public, |content| {
                key_file::public_keys(content)?.into_iter().next().ok_or("it has no key")?
            })
        } else {
            load(private, key_file::public_half)
        };
        Ok(Self::new(Rules::Etcd, vec![key?]))
    }

    fn new(rules: Rules, keys: Vec<Key>) -> Arc<Self> {
        signatures::install();
        Arc::new(Self { rules, current: TrustedKeys::new(keys).into() })
    }

    /// Returns the user whom the token names. Only the log gets the reason of a refusal.
    pub(crate) async fn look_up(
        &self,
        token: &str,
        worker: &WorkerHandle,
        check: TokenCheck,
        deadline: Instant,
    ) -> Result<Principal, Denied> {
        let Claims { user, .. } = self.verify(token, unix_ms()).map_err(refused)?;
        match tokens::authenticate_name(worker, &user, check, deadline).await.map_err(Denied::Unchecked)? {
            Some(found @ Principal::User(_)) => Ok(found),
            _ => Err(refused(Refusal::UnknownUser(user))),
        }
    }

    /// Whether a token of etcd names another revision of the users than the current one.
    ///
    /// etcd refuses reads with a future revision, but not writes. Such a token would outlive later changes, so here it can do neither.
    pub(crate) fn is_outdated(&self, token: &str, worker: &WorkerHandle) -> bool {
        let is_current = |claims: Claims| claims.revision == Some(users::known(worker).etcd_revision());
        matches!(self.rules, Rules::Etcd) && !self.verify(token, unix_ms()).is_ok_and(is_current)
    }

    fn verify(&self, token: &str, now_ms: u64) -> Result<Claims, Refusal> {
        if token.len() > JWT_BYTES_MAX {
            return Err(Refusal::Oversized);
        }
        let trusted = self.current.read().clone();
        let hash = token_hash(token);
        let known = trusted.results.lock().get(&hash).cloned();
        let claims = known.unwrap_or_else(|| {
            let result = trusted.decode(token, &self.rules);
            trusted.results.lock().put(hash, result.clone());
            result
        })?;
        claims.check_time(now_ms).map(|()| claims)
    }
}

struct TrustedKeys {
    keys: Vec<Key>,
    results: Mutex<LruCache<TokenHash, Result<Claims, Refusal>>>,
}

impl TrustedKeys {
    fn new(keys: Vec<Key>) -> Arc<Self> {
        Arc::new(Self { keys, results: LruCache::sparse(RESULTS_MAX).into() })
    }

    fn decode(&self, token: &str, rules: &Rules) -> Result<Claims, Refusal> {
        let named_id = decode_header(token).map_err(|_| Refusal::Malformed)?.kid;
        for key in self.keys.iter().filter(|key| key.id.is_none() || named_id.is_none() || key.id == named_id)
        {
            // The library checks the header and the signature. Its checks of the claims would read the clock.
            let mut validation = Validation::new(key.algorithm);
            validation.required_spec_claims.clear();
            validation.validate_exp = false;
            validation.validate_aud = false;
            match decode(token, &key.material, &validation).map_err(|error| error.into_kind()) {
                Ok(decoded) => return Claims::read(&decoded.claims, rules),
                Err(ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm) => {}
                Err(_) => return Err(Refusal::Malformed),
            }
        }
        Err(Refusal::UnknownKey)
    }
}

/// Replaces the keys whenever the content of the file changes. The file may be missing or incomplete while it is replaced.
fn follow_file(owner: &Weak<JwtVerifier>, file: PathBuf, first_content: Vec<u8>) {
    let mut last = Ok(first_content);
    loop {
        thread::sleep(RELOAD_INTERVAL);
        let Some(verifier) = owner.upgrade() else { return };
        let content = key_file::read(&file);
        if content == last {
            continue;
        }
        last = content.clone();
        match content.and_then(|content| usable_keys(&file, &content)) {
            Ok(keys) => {
                *verifier.current.write() = TrustedKeys::new(keys);
                log::info!("{}: the new keys for JWTs are in use", file.display());
            }
            Err(reason) => log::warn!("{}: {reason}; keeping the previous keys for JWTs", file.display()),
        }
    }
}

/// A file that has only unusable keys counts as malformed, so that a mistake in it locks nobody out.
fn usable_keys(file: &Path, content: &[u8]) -> Result<Vec<Key>, String> {
    let found = key_file::public_keys(content)?;
    if found.iter().all(Result::is_err) {
        // This returns the first error, or no keys for an empty JWKS.
        return found.into_iter().collect();
    }
    let keep = |(number, key): (usize, Result<Key, String>)| {
        key.inspect_err(|reason| log::warn!("{}: key {number} is ignored: {reason}", file.display())).ok()
    };
    Ok((1..).zip(found).filter_map(keep).collect())
}

fn in_file(file: &Path) -> impl Fn(String) -> String + '_ {
    move |reason| format!("{}: {reason}", file.display())
}

fn refused(reason: Refusal) -> Denied {
    log::warn!("refused a JWT: {reason}");
    Denied::InvalidToken
}

/// tests/etcd/test_jwt.py has the tokens of another library, and compares the results with etcd's.
#[cfg(test)]
mod tests {
    use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
    use ring::hmac;

    use super::*;

    fn verifier() -> Arc<JwtVerifier> {
        JwtVerifier::new(Rules::Etcd, vec![Key::of_secret(b"secret").expect("not empty")])
    }

    #[test]
    fn a_repeated_token_has_its_times_checked_but_not_its_signature() {
        let parts = [r#"{"alg":"HS256"}"#, r#"{"username":"ada","revision":1,"nbf":1,"exp":2.5}"#];
        let message = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"secret"), message.as_bytes());
        let token = format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));
        let verifier = verifier();
        assert_eq!(verifier.verify(&token, 999), Err(Refusal::Early));

        // Without a key, no further check of the signature could succeed.
        Arc::get_mut(&mut verifier.current.write()).expect("not shared").keys.clear();
        let refusals = [1_000, 2_499, 2_500].map(|now_ms| verifier.verify(&token, now_ms).err());
        assert_eq!(refusals, [None, None, Some(Refusal::Expired)]);
    }

    #[test]
    fn the_number_of_results_is_limited() {
        let verifier = verifier();
        for number in 0..RESULTS_MAX.get() + 10 {
            assert_eq!(verifier.verify(&format!("e.{number}."), 0), Err(Refusal::Malformed));
        }
        assert_eq!(verifier.current.read().results.lock().len(), RESULTS_MAX.get());
    }
}
