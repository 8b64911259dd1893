//! Verifies JWTs, and remembers the results.
//!
//! Invariant: the settings alone choose the issuers that a token may have, so a key file that is missing never gives it to another one.
//! A result is forgotten with the keys that gave it. The time and the user are checked at each use.

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::{users, WorkerHandle};
use vaultdb_config::JwtIssuer;
use vaultdb_kv::access::{token_hash, TokenHash};
use vaultdb_kv::{unix_ms, Principal};

use super::algorithm::Algorithm;
use super::claims::{Claims, Rules};
use super::key::Key;
use super::key_file;
use super::refusal::Refusal;
use super::token::{Token, JWT_BYTES_MAX};
use super::watched_file::WatchedFile;
use crate::denied::Denied;

/// The limit for cached results. A result takes up to 300 bytes.
const RESULTS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The options of etcd's flag `--auth-token=jwt`.
#[derive(Debug, Clone, Copy)]
pub struct EtcdKey<'a> {
    pub method: &'a str,
    pub public: Option<&'a Path>,
    /// For HMAC, this file has the secret.
    pub private: Option<&'a Path>,
}

pub struct JwtVerifier {
    /// The rules of each issuer.
    rules: Vec<Rules>,
    current: RwLock<Arc<TrustedKeys>>,
    concerns: watch::Sender<Vec<String>>,
}

impl fmt::Debug for JwtVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JwtVerifier")
    }
}

impl JwtVerifier {
    /// Creates the verifier of a native cluster. The files are read again for as long as the verifier is in use.
    ///
    /// A node that is a member already starts without the keys of a bad file, because its cluster may need it for a quorum.
    ///
    /// # Errors
    /// Fails if the node is not a member yet, and a file cannot be used.
    pub fn open(issuers: &[JwtIssuer], is_member: bool) -> Result<Arc<Self>, String> {
        let files: Vec<_> = issuers.iter().map(|issuer| WatchedFile::open(&issuer.keys)).collect();
        if let Some(flaw) = files.iter().find_map(WatchedFile::flaw).filter(|_| !is_member) {
            return Err(flaw);
        }
        for concern in files.iter().filter_map(WatchedFile::concern) {
            log::warn!("{concern}");
        }

        let verifier = Self::new(issuers.iter().cloned().map(Rules::Native).collect(), Vec::new());
        verifier.trust(&files);
        let owner = Arc::downgrade(&verifier);
        let started =
            thread::Builder::new().name("jwt-keys".into()).spawn(move || follow_files(&owner, files));
        started.map(|_| verifier).map_err(|error| format!("cannot start a thread: {error}"))
    }

    /// Creates the verifier for etcd mode. As in etcd, only the first key of the file is used, and it is read only once.
    ///
    /// # Errors
    /// Fails if the method or the key cannot be used.
    pub fn of_etcd(EtcdKey { method, public, private }: EtcdKey<'_>) -> Result<Arc<Self>, String> {
        let algorithm =
            Algorithm::named(method).ok_or_else(|| format!("the sign-method {method:?} is not supported"))?;
        let load = |file: Option<&Path>, parse: fn(&[u8]) -> Result<Key, String>| {
            let file = file.ok_or_else(|| format!("it names no key for {method}"))?;
            key_file::read(file)
                .and_then(|content| parse(&content)?.with_algorithm(algorithm))
                .map_err(|reason| format!("{}: {reason}", file.display()))
        };
        let key = if algorithm.is_hmac() {
            load(private, Key::of_secret)
        } else if public.is_some() {
            load(public, |content| {
                key_file::public_keys(content)?.into_iter().next().ok_or("it has no key")?
            })
        } else {
            load(private, key_file::public_half)
        };
        Ok(Self::new(vec![Rules::Etcd], vec![vec![key?]]))
    }

    fn new(rules: Vec<Rules>, keys: Vec<Vec<Key>>) -> Arc<Self> {
        Arc::new(Self { rules, current: TrustedKeys::new(keys).into(), concerns: watch::Sender::default() })
    }

    /// Returns a channel that has a sentence for each key file that cannot be used.
    pub fn concerns(&self) -> watch::Receiver<Vec<String>> {
        self.concerns.subscribe()
    }

    /// Returns the user whom the token names. The holder learns only of a wrong size, and the log gets the other reasons.
    pub(crate) async fn look_up(
        &self,
        token: &str,
        worker: &WorkerHandle,
        check: TokenCheck,
        deadline: Instant,
    ) -> Result<Principal, Denied> {
        if token.len() > JWT_BYTES_MAX {
            log::warn!("refused a JWT: it has more than {JWT_BYTES_MAX} bytes");
            return Err(Denied::OversizedJwt(format!(
                "the token is too large: it has {} bytes, but the limit is {JWT_BYTES_MAX}: ask its issuer for fewer claims",
                token.len()
            )));
        }
        let Claims { user, .. } = self.verify(token, unix_ms()).map_err(refused)?;
        match tokens::authenticate_name(worker, &user, check, deadline).await.map_err(Denied::Unchecked)? {
            Some(found @ Principal::User(_)) => Ok(found),
            _ => Err(refused(Refusal::UnknownUser(user))),
        }
    }

    /// Returns whether a token of etcd names another revision of the users than the current one.
    ///
    /// etcd refuses reads with a future revision, but not writes. Such a token would outlive later changes, so here it can do neither.
    pub(crate) fn is_outdated(&self, token: &str, worker: &WorkerHandle) -> bool {
        let is_current = |claims: Claims| claims.revision == Some(users::known(worker).etcd_revision());
        matches!(self.rules[..], [Rules::Etcd]) && !self.verify(token, unix_ms()).is_ok_and(is_current)
    }

    fn verify(&self, token: &str, now_ms: u64) -> Result<Claims, Refusal> {
        let trusted = self.current.read().clone();
        let hash = token_hash(token);
        let known = trusted.results.lock().get(&hash).cloned();
        let result = match known {
            Some(result) => result,
            None => {
                let result = trusted.decode(token, &self.rules);
                trusted.results.lock().put(hash, result.clone());
                result
            }
        };
        let claims = result?;
        claims.check_time(now_ms).map(|()| claims)
    }

    fn trust(&self, files: &[WatchedFile]) {
        assert_eq!(files.len(), self.rules.len(), "each issuer has one file");
        let trusted = TrustedKeys::new(files.iter().map(|file| file.keys.clone()).collect());
        *self.current.write() = trusted;
        self.concerns.send_replace(files.iter().filter_map(WatchedFile::concern).collect());
    }
}

struct TrustedKeys {
    /// The keys of each issuer, in the order of the rules.
    keys: Vec<Vec<Key>>,
    results: Mutex<LruCache<TokenHash, Result<Claims, Refusal>>>,
}

impl TrustedKeys {
    fn new(keys: Vec<Vec<Key>>) -> Arc<Self> {
        Arc::new(Self { keys, results: LruCache::sparse(RESULTS_MAX).into() })
    }

    fn decode(&self, token: &str, rules: &[Rules]) -> Result<Claims, Refusal> {
        let token = Token::parse(token).ok_or(Refusal::Malformed)?;
        let issuers = choose_issuers(&token, rules)?;
        // Only their keys tell several issuers apart, and an issuer without keys might have this token's key, too.
        if let Some(&keyless) =
            issuers.iter().find(|&&issuer| issuers.len() > 1 && self.keys[issuer].is_empty())
        {
            return Err(Refusal::KeylessIssuer(rules[keyless].to_string().into()));
        }
        let has_id =
            |key: &&Key| key.id.as_deref().zip(token.key_id()).is_none_or(|(own, named)| own == named);
        let keys_of = |&issuer: &usize| self.keys[issuer].iter().filter(has_id);
        let named_keys = || issuers.iter().flat_map(keys_of);
        if named_keys().next().is_some() && named_keys().all(|key| key.algorithm != token.algorithm) {
            return Err(Refusal::Algorithm(token.algorithm));
        }
        let has_signed = |key: &Key| {
            key.algorithm == token.algorithm && key.verifies(token.message.as_bytes(), &token.signature)
        };
        let signers = issuers.iter().filter(|issuer| keys_of(issuer).any(has_signed));
        match Vec::from_iter(signers.map(|&issuer| &rules[issuer]))[..] {
            [] => Err(Refusal::UnknownKey),
            [signer] => signer.read(&token),
            [first, second, ..] => Err(Refusal::Ambiguous(format!("{first} and {second}").into())),
        }
    }
}

/// Returns the indexes of the issuers that have the token's name and audience. There is at least one.
fn choose_issuers(token: &Token<'_>, rules: &[Rules]) -> Result<Vec<usize>, Refusal> {
    // Several issuers may have the same name, as Kubernetes clusters do by default.
    let mut issuers = Vec::from_iter((0..rules.len()).filter(|&issuer| rules[issuer].apply_to(token)));
    if issuers.is_empty() {
        return Err(Refusal::Issuer);
    }
    issuers.retain(|&issuer| rules[issuer].match_audience(token));
    if issuers.is_empty() {
        return Err(Refusal::Audience);
    }
    Ok(issuers)
}

/// Replaces the keys whenever the content of a file changes.
fn follow_files(owner: &Weak<JwtVerifier>, mut files: Vec<WatchedFile>) {
    loop {
        thread::sleep(RELOAD_INTERVAL);
        let Some(verifier) = owner.upgrade() else { return };
        for index in 0..files.len() {
            if files[index].reload() {
                verifier.trust(&files);
            }
        }
    }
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
        JwtVerifier::new(vec![Rules::Etcd], vec![vec![Key::of_secret(b"secret").expect("not empty")]])
    }

    fn token_with(times: &str) -> String {
        let claims = format!(r#"{{"username":"ada","revision":1,{times}}}"#);
        let message =
            [r#"{"alg":"HS256"}"#, &claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"secret"), message.as_bytes());
        format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
    }

    #[test]
    fn a_repeated_token_has_its_times_checked_but_not_its_signature() {
        let token = token_with(r#""nbf":1,"exp":3"#);
        let verifier = verifier();
        assert_eq!(verifier.verify(&token, 999), Err(Refusal::Early));

        // Without a key, no further check of the signature could succeed.
        Arc::get_mut(&mut verifier.current.write()).expect("not shared").keys.clear();
        let refusals = [1_000, 2_999, 3_000].map(|now_ms| verifier.verify(&token, now_ms).err());
        assert_eq!(refusals, [None, None, Some(Refusal::Expired)]);
    }

    #[test]
    fn the_times_of_etcd_are_whole_seconds() {
        let token = token_with(r#""nbf":1.5,"exp":2.5"#);
        let refusals = [999, 1_000, 1_999, 2_000].map(|now_ms| verifier().verify(&token, now_ms).err());
        assert_eq!(refusals, [Some(Refusal::Early), None, None, Some(Refusal::Expired)]);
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
