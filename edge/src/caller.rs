//! Who sends a request, and what they may do: the rules of access for both ports. Each port takes the token from its own headers,
//! and words a [`Denied`] as its clients expect.
//!
//! Invariant: in a secure cluster, a caller may do nothing until [`Caller::identify`] has succeeded.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_actors::locks::Lock;
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::{fairness, WorkerHandle};
use vaultdb_kv::users::Rights;
use vaultdb_kv::{
    version, ClientCertGrants, KeyBounds, KeySet, LeaseId, LeaseTerms, ListQuery, Need, Note, Principal,
    Session, Ttl, WriteError,
};

use crate::browser_guard::is_own_request;
use crate::denied::Denied;
use crate::jwt::{has_jwt_form, JwtVerifier};
use crate::rate_limits::RateLimits;
use crate::shown_certificate::ShownCertificate;

/// How often a stream checks whether its token is still valid.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A request that has waited this long checks its token again before it takes effect. Otherwise a client could hold back a body,
/// or wait for a future revision, until after a revocation.
const RECHECK_AFTER: Duration = Duration::from_millis(50);

/// The sender of a request. It does not implement `Debug`, which would print the token.
#[derive(Clone)]
pub struct Caller {
    /// The token is `None` in a cluster without security, and empty if the request has none.
    token: Option<Rc<str>>,
    /// This is set only if the token is a JWT.
    jwt: Option<Arc<JwtVerifier>>,
    /// Whether the JWT names another revision of the users and roles. As in etcd, an admin with such a token loses only its access to data,
    /// so it can ask for the revision that its next token needs.
    is_outdated: bool,
    /// The certificate of the connection, if it stands in for a missing token.
    certificate: Option<Rc<ShownCertificate>>,
    principal: Option<Principal>,
    dependence: OnceCell<Rc<Dependence>>,
    /// The note that the caller has given to its writes.
    note: Option<Note>,
}

/// The permissions that a long request of a user needs.
struct Dependence {
    is_allowed: Box<dyn Fn(&Principal) -> bool>,
    /// The user as it was when it last had these permissions. They are checked again only after it has lost any further permission.
    checked: RefCell<Principal>,
}

impl Dependence {
    fn holds(&self, now: &Principal) -> bool {
        if now.continues(&self.checked.borrow()) {
            return true;
        }
        let holds = (self.is_allowed)(now);
        if holds {
            self.checked.replace(now.clone());
        }
        holds
    }
}

impl Caller {
    /// Returns the caller of a cluster without security, who may do anything.
    pub const fn trusted() -> Self {
        Self {
            token: None,
            jwt: None,
            is_outdated: false,
            certificate: None,
            principal: None,
            dependence: OnceCell::new(),
            note: None,
        }
    }

    /// Returns a client of a secure cluster, who is not identified yet.
    pub fn with_token(token: Option<&str>, jwt: Option<&Arc<JwtVerifier>>) -> Self {
        let token = token.unwrap_or_default();
        Self {
            token: Some(token.into()),
            jwt: jwt.filter(|_| has_jwt_form(token)).cloned(),
            ..Self::trusted()
        }
    }

    /// Uses the certificate of the connection if the request has no token. `header` returns the value of the request's header with a name.
    #[must_use]
    pub fn or_certificate<'a>(
        self,
        certificate: Option<&Rc<ShownCertificate>>,
        header: impl Fn(&'static str) -> Option<&'a [u8]>,
    ) -> Self {
        let certificate = certificate.filter(|_| self.token.as_deref() == Some("") && is_own_request(header));
        Self { certificate: certificate.cloned(), ..self }
    }

    /// Returns the sender of a later request on the same stream, who must be identified again.
    pub fn again(&self) -> Self {
        Self {
            token: self.token.clone(),
            jwt: self.jwt.clone(),
            certificate: self.certificate.clone(),
            ..Self::trusted()
        }
    }

    pub fn is_trusted(&self) -> bool {
        self.token.is_none()
    }

    /// Returns whether no rules of access apply to the caller, at least for now.
    pub fn is_unchecked(&self) -> bool {
        self.is_trusted() || self.principal == Some(Principal::Anyone)
    }

    /// Returns whether the cluster is secure and the caller is not identified.
    pub fn is_anonymous(&self) -> bool {
        !self.is_trusted() && self.principal.is_none()
    }

    /// Returns whether the caller signs in with a certificate.
    pub fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    pub fn has_jwt(&self) -> bool {
        self.jwt.is_some()
    }

    /// Returns the memory that the caller's token takes.
    pub fn token_bytes(&self) -> usize {
        self.token.as_deref().map_or(0, str::len)
    }

    pub fn principal(&self) -> Option<&Principal> {
        self.principal.as_ref()
    }

    pub fn is_user(&self) -> bool {
        matches!(self.principal, Some(Principal::User(_)))
    }

    /// Returns the caller's name for the audit log.
    pub fn audit_name(&self) -> Option<String> {
        match (&self.principal, &self.certificate) {
            (None, certificate) => Some(format!("certificate {}", certificate.as_ref()?.name()?)),
            (Some(principal @ Principal::Certificate(..)), _) | (Some(principal), None) => {
                Some(principal.to_string())
            }
            (Some(principal), Some(_)) => Some(format!("certificate of {principal}")),
        }
    }

    /// Finds out whose token or certificate it is.
    pub async fn identify(
        &mut self,
        worker: &WorkerHandle,
        check: TokenCheck,
        deadline: Instant,
    ) -> Result<(), Denied> {
        let found = self.look_up(worker, check, deadline).await?;
        let user_token = self.token.as_deref().filter(|_| matches!(found, Some(Principal::User(_))));
        if user_token.is_some_and(|token| !tokens::admit_session(worker, token)) {
            return Err(Denied::InvalidToken);
        }
        self.is_outdated =
            self.jwt.as_ref().zip(user_token).is_some_and(|(jwt, token)| jwt.is_outdated(token, worker));
        if self.is_outdated && !found.as_ref().is_some_and(|user| user.allows(&Need::Admin)) {
            return Err(Denied::OutdatedJwt);
        }
        self.principal = found;
        Ok(())
    }

    /// Returns the handle for the caller's writes. Its rights are checked again when they are applied.
    pub fn writer<'w>(&self, worker: &'w WorkerHandle) -> Cow<'w, WorkerHandle> {
        let mut writer = match &self.principal {
            Some(principal) => Cow::Owned(worker.acting_for(principal, || self.certificate.as_ref()?.name())),
            None => Cow::Borrowed(worker),
        };
        if let Some(note) = &self.note {
            writer.to_mut().set_note(note.clone());
        }
        writer
    }

    /// Gives a note to the caller's writes.
    ///
    /// # Errors
    /// Fails if the cluster cannot store notes yet.
    pub async fn attach_note(
        &mut self,
        worker: &WorkerHandle,
        note: Note,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        tokens::require_feature(worker, ("notes", version::ATTRIBUTION), deadline).await?;
        self.note = Some(note);
        Ok(())
    }

    /// Returns the session, if the caller has signed in with a password.
    pub fn session(&self) -> Option<Session> {
        Session::unverified(self.token.as_deref().filter(|_| self.is_user())?)
    }

    /// Counts one request against the caller's share of the node, and its rate limit.
    pub fn admit(&self, limits: &RateLimits) -> Result<(), Denied> {
        // Without authentication, a certificate grants nothing, but it still tells callers apart.
        let shown = self.certificate.as_ref().filter(|_| self.principal == Some(Principal::Anyone));
        let shown =
            shown.and_then(|shown| Some(Principal::Certificate(shown.name()?, ClientCertGrants::User)));
        fairness::attribute(shown.as_ref().or(self.principal()));
        let Some(principal) = &self.principal else { return Ok(()) };
        limits.admit_principal(principal, Instant::now()).map_err(Denied::RateExceeded)
    }

    pub fn may(&self, need: &Need<'_>) -> bool {
        let needs_data =
            matches!(need, Need::ReadKey(_) | Need::ReadRange(_) | Need::WriteKey(_) | Need::WriteRange(_));
        if self.is_outdated && needs_data {
            return false;
        }
        self.is_trusted() || self.principal.as_ref().is_some_and(|principal| principal.allows(need))
    }

    /// Checks that the caller has a permission. Every handler names its keys here, so this also notes them for the log of slow requests.
    pub fn check(&self, need: &Need<'_>) -> Result<(), Denied> {
        fairness::stopwatch::note_keys(need);
        match self.may(need) {
            true => Ok(()),
            false if self.is_anonymous() => Err(Denied::NoToken),
            false if self.is_outdated => Err(Denied::OutdatedJwt),
            false => Err(Denied::NoGrant(need.to_string())),
        }
    }

    pub fn may_see_quota(&self, keys: &KeyBounds) -> bool {
        self.may(&Need::Operator) || self.may(&Need::ReadRange(keys))
    }

    /// Checks that the caller may read all keys of a listing. Anybody may read an empty range.
    pub fn check_listing(&self, query: &ListQuery) -> Result<(), Denied> {
        query.ranges(None).iter().try_for_each(|bounds| self.check(&Need::ReadRange(bounds)))
    }

    /// Returns the parts of a range that the caller may read, in ascending order. The caller is denied if there are none.
    pub fn readable_parts(&self, wanted: &KeyBounds) -> Result<Vec<KeyBounds>, Denied> {
        let Err(denied) = self.check(&Need::ReadRange(wanted)) else { return Ok(vec![wanted.clone()]) };
        let granted = self.granted(Rights::Read);
        let parts: Vec<_> = granted.iter().filter_map(|bounds| bounds.intersection(wanted)).collect();
        if parts.is_empty() {
            Err(denied)
        } else {
            Ok(parts)
        }
    }

    /// Returns the ranges that the caller may read or write, in ascending order.
    pub fn granted(&self, rights: Rights) -> Vec<KeyBounds> {
        let all = KeyBounds::default();
        let need = if rights == Rights::Read { Need::ReadRange(&all) } else { Need::WriteRange(&all) };
        match self.principal() {
            _ if self.may(&need) => vec![all],
            Some(principal) if !self.is_outdated => principal.granted(rights),
            _ => Vec::new(),
        }
    }

    /// Returns the terms of a lease that belongs to the caller. Without an id, the lease gets a random one.
    pub fn new_lease(&self, id: Option<LeaseId>, ttl: Ttl) -> LeaseTerms {
        let owner = self.principal().and_then(Principal::lease_owner);
        LeaseTerms { id: id.unwrap_or_else(LeaseId::random), ttl, owner }
    }

    /// Lets a long request go on for as long as `is_allowed` holds, which it must at the time of the call. This also applies to later
    /// clones.
    ///
    /// Without this call, the request ends when its user loses any permission. Only users are affected, because the grants of tokens never
    /// change.
    pub fn depend_on(&self, is_allowed: impl Fn(&Principal) -> bool + 'static) {
        if let Some(user @ Principal::User(_)) = &self.principal {
            let checked = user.clone().into();
            self.dependence.get_or_init(|| Dependence { is_allowed: Box::new(is_allowed), checked }.into());
        }
    }

    pub fn depend_on_reading(&self, keys: KeySet) {
        self.depend_on(move |user| user.allows(&Need::read(&keys)));
    }

    /// Lets a wait for a lock go on while the user may write and read its prefix. The wait writes a key there, and reveals who holds the
    /// lock.
    pub fn depend_on_lock(&self, Lock(keys): Lock) {
        self.depend_on(move |user| {
            user.allows(&Need::WriteRange(&keys)) && user.allows(&Need::ReadRange(&keys))
        });
    }

    /// Makes sure that the token was not revoked (ADR 16). A request that needs a quorum calls this after [`TokenCheck::BestEffort`].
    pub async fn confirm(&self, worker: &WorkerHandle, deadline: Instant) -> Result<(), Denied> {
        if self.can_be_revoked() {
            self.check_continues(self.look_up(worker, TokenCheck::Strict, deadline).await?.as_ref())?;
        }
        Ok(())
    }

    /// Checks the token again after a wait that the client controls, unless the wait was short.
    pub async fn recheck_after_wait(&self, worker: &WorkerHandle, started: Instant) -> Result<(), Denied> {
        if self.can_be_revoked() && started.elapsed() >= RECHECK_AFTER {
            // The future is boxed, so that those of all requests stay small.
            Box::pin(self.recheck(worker)).await?;
        }
        Ok(())
    }

    /// Fails once this node knows that the token or the certificate is no longer valid, or allows too little.
    pub async fn recheck(&self, worker: &WorkerHandle) -> Result<(), Denied> {
        let found = self.look_up(worker, TokenCheck::BestEffort, Instant::now() + RECHECK_INTERVAL).await;
        match found {
            Ok(found) => self.check_continues(found.as_ref()),
            Err(explained @ Denied::Certificate(_)) => Err(explained),
            Err(_) => Err(Denied::TokenEnded),
        }
    }

    /// Resolves soon after the token was revoked or has expired.
    pub async fn ended(&self, worker: &WorkerHandle) {
        if self.is_trusted() {
            return pending().await;
        }
        loop {
            sleep(RECHECK_INTERVAL).await;
            if self.recheck(worker).await.is_err() {
                return;
            }
        }
    }

    fn can_be_revoked(&self) -> bool {
        self.principal.as_ref().is_some_and(|principal| principal.can_be_revoked() || self.has_certificate())
    }

    fn check_continues(&self, now: Option<&Principal>) -> Result<(), Denied> {
        let continues = match (now, &self.principal, self.dependence.get()) {
            (Some(now), _, Some(dependence)) => dependence.holds(now),
            (Some(now), Some(before), None) => now.continues(before),
            _ => true,
        };
        continues.then_some(()).ok_or(Denied::TokenEnded)
    }

    /// Returns the principal that the token or the certificate stands for, or `None` in a cluster without security.
    async fn look_up(
        &self,
        worker: &WorkerHandle,
        check: TokenCheck,
        deadline: Instant,
    ) -> Result<Option<Principal>, Denied> {
        match self.token.as_deref() {
            None => Ok(None),
            // While authentication is disabled, a token is ignored, as in etcd.
            _ if tokens::is_open(worker, check, deadline).await.map_err(Denied::Unchecked)? => {
                Ok(Some(Principal::Anyone))
            }
            Some("") => match &self.certificate {
                Some(certificate) => certificate.look_up(worker, check, deadline).await.map(Some),
                None => Err(Denied::NoToken),
            },
            Some(token) => match &self.jwt {
                // The future is boxed, so that those of all requests stay small.
                Some(jwt) => Box::pin(jwt.look_up(token, worker, check, deadline)).await.map(Some),
                None => {
                    let found = tokens::authenticate(worker, token, check, deadline).await;
                    found.map_err(Denied::Unchecked)?.map(Some).ok_or(Denied::InvalidToken)
                }
            },
        }
    }
}
