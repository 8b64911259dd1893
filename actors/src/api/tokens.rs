//! Access tokens: finds out who sends a request, and creates and revokes tokens.
//!
//! Invariant: once a change of the tokens is acknowledged, it holds on every node. A node asks the leader before it refuses
//! an unknown token. It accepts a known one only if its state is at most [`TOKEN_TRUST`] old, and a revocation is acknowledged
//! only after that time. [`TokenCheck::BestEffort`] is the exception (ADR 16).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout_at};
use vaultdb_kv::access::{token_hash, TokenHash};
use vaultdb_kv::follow::{Following, TakenCredentials};
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::{
    unix_ms, version, Applied, ApplyResult, BadInput, ClusterSecrets, Command, Consistency, Freshness,
    Principal, ReadError, Revision, Session, Token, TokenOutcome, Tokens, WriteError,
};

use crate::handle::WorkerHandle;
use crate::node_state::NodeState;

/// Time between two looks for the version of a new cluster.
const VERSION_POLL: Duration = Duration::from_millis(20);
/// Longest wait for the leader with a token that this node does not know.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node trusts its tokens after the leader has confirmed them.
pub const TOKEN_TRUST: Duration = Duration::from_millis(500);
/// For clocks that run at different rates.
const TRUST_MARGIN: Duration = Duration::from_millis(50);
/// How long [`TokenCheck::BestEffort`] does not wait for a leader that has failed to answer.
const RENEWAL_PAUSE: Duration = Duration::from_secs(2);

/// What to do with a known token if no leader confirms that it is still valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenCheck {
    /// Fail at the deadline.
    Strict,
    /// Accept it. For requests that must work without a quorum.
    BestEffort,
}

/// `None` if the token or session is not valid. Until consensus has started, only those who know the cluster secret are recognised.
///
/// # Errors
/// If that is unknown at the deadline.
pub async fn authenticate(
    worker: &WorkerHandle,
    bearer: &str,
    check: TokenCheck,
    deadline: Instant,
) -> Result<Option<Principal>, ReadError> {
    identify(worker.state(), |state| find(state, bearer), check, deadline).await
}

/// Like [`authenticate`], for a client that has proved its name: finds the user or the token that has it.
pub async fn authenticate_name(
    worker: &WorkerHandle,
    name: &str,
    check: TokenCheck,
    deadline: Instant,
) -> Result<Option<Principal>, ReadError> {
    let find = |state: &NodeState| {
        let tokens = state.replica()?.tokens();
        let user = tokens.users().account(name).map(|account| Principal::User(account.into()));
        user.or_else(|| tokens.named(name).cloned().map(Principal::Token))
    };
    identify(worker.state(), find, check, deadline).await
}

/// Like [`authenticate`], for a client that has proved that it stands for the token with this hash.
pub async fn authenticate_hash(
    worker: &WorkerHandle,
    hash: &TokenHash,
    check: TokenCheck,
    deadline: Instant,
) -> Result<Option<Principal>, ReadError> {
    identify(worker.state(), |state| find_token(state, hash), check, deadline).await
}

/// Whether anyone may do anything, because the node runs in etcd's place and authentication is disabled. That is trusted for as
/// long as a token is.
///
/// # Errors
/// If that is unknown at the deadline.
pub async fn is_open(worker: &WorkerHandle, check: TokenCheck, deadline: Instant) -> Result<bool, ReadError> {
    let state = worker.state();
    if !state.options.mode.is_etcd() {
        return Ok(false);
    }
    let replica = state.replica().ok_or(ReadError::Unavailable)?;
    if !replica.is_fresh(&within_trust()) {
        // A node that has just joined has no state that it could trust.
        let has_state = replica.store().settings().etcd_member(&state.info.name).is_some();
        renew_trust(state, if has_state { check } else { TokenCheck::Strict }, deadline).await?;
    }
    Ok(!replica.tokens().users().is_auth_enabled())
}

async fn identify(
    state: &NodeState,
    find: impl Fn(&NodeState) -> Option<Principal>,
    check: TokenCheck,
    deadline: Instant,
) -> Result<Option<Principal>, ReadError> {
    // Before the lookup, so that the trust covers the tokens that it sees.
    let trusts_tokens = state.replica().is_some_and(|replica| replica.is_fresh(&within_trust()));
    let found = match find(state) {
        None => {
            look_up(state, deadline).await?;
            find(state)
        }
        Some(known) if known.can_be_revoked() && !trusts_tokens => {
            renew_trust(state, check, deadline).await?;
            find(state)
        }
        known => known,
    };
    Ok(found.filter(|principal| !matches!(principal, Principal::Token(token) if !token.is_valid(unix_ms()))))
}

fn within_trust() -> Freshness {
    Freshness { max_staleness: Some(TOKEN_TRUST), ..Consistency::Stale.into() }
}

/// Consensus answers all requests that wait with one question to the leader.
async fn read_barrier(state: &NodeState, wanted: Freshness, deadline: Instant) -> Result<(), ReadError> {
    let _timer = state.time_read(Consistency::Linearizable);
    state.replica().ok_or(ReadError::Unavailable)?.read_barrier(wanted, deadline).await
}

/// Anyone can send unknown tokens, so their number is limited.
pub(super) async fn look_up(state: &NodeState, deadline: Instant) -> Result<(), ReadError> {
    let _permit = state.token_lookups.try_acquire().map_err(|_| ReadError::Overloaded)?;
    read_barrier(state, Consistency::Linearizable.into(), deadline.min(Instant::now() + LOOKUP_TIMEOUT)).await
}

async fn renew_trust(state: &NodeState, check: TokenCheck, deadline: Instant) -> Result<(), ReadError> {
    if check == TokenCheck::Strict {
        return read_barrier(state, Consistency::Linearizable.into(), deadline).await;
    }
    let is_paused = state.token_renewal_failed.read().is_some_and(|at| at.elapsed() < RENEWAL_PAUSE);
    // Not the request's deadline: a client could skip the check with a short timeout.
    if !is_paused && read_barrier(state, within_trust(), Instant::now() + TOKEN_TRUST).await.is_err() {
        *state.token_renewal_failed.write() = Some(Instant::now());
    }
    Ok(())
}

/// As far as this node knows. The token may have expired.
fn find(state: &NodeState, bearer: &str) -> Option<Principal> {
    if let Some(claimed) = Session::unverified(bearer) {
        let account = state.replica()?.tokens().users().account(&claimed.user)?;
        let session = Session::verify(bearer, &*session_secrets(state)?)?;
        return session.fits(&account.user).then(|| Principal::User(account.into()));
    }
    let secrets = state.options.cluster_secrets.as_ref()?;
    match (secrets.verify_credential(bearer, unix_ms()), state.replica()) {
        (Some(Principal::Node(id)), Some(replica)) => {
            let is_member = replica.status().members.iter().any(|other| other.member.id == id);
            is_member.then_some(Principal::Node(id))
        }
        // A node that has no cluster yet knows no members.
        (Some(Principal::Node(_)), None) => Some(Principal::NewNode),
        (Some(principal), _) => Some(principal),
        (None, _) => find_token(state, &token_hash(bearer)),
    }
}

/// Returns what sessions are signed with.
pub(super) fn session_secrets(state: &NodeState) -> Option<Arc<ClusterSecrets>> {
    if !state.options.mode.is_etcd() {
        return state.options.cluster_secrets.clone();
    }
    let replica = state.replica()?;
    Session::secret_in(&replica.standing().cluster_id, replica.tokens().users().session_key()?).map(Arc::new)
}

/// Notes that a request begins with a valid token. Returns `false` if that is a session which has expired. As in etcd, a request that
/// has begun may outlive its session.
pub fn admit_session(worker: &WorkerHandle, bearer: &str) -> bool {
    let NodeState { session_uses, options, .. } = worker.state();
    Session::unverified(bearer)
        .is_none_or(|session| session_uses.admit(session, options.session_ttl, unix_ms()))
}

fn find_token(state: &NodeState, hash: &TokenHash) -> Option<Principal> {
    state.replica()?.tokens().find(hash).cloned().map(Principal::Token)
}

/// Returns the tokens as far as this node has applied the log.
pub fn known(worker: &WorkerHandle) -> Arc<Tokens> {
    worker.state().replica().map(|replica| replica.tokens()).unwrap_or_default()
}

/// A linearizable read of all tokens, users and roles.
///
/// # Errors
/// If no leader confirms it by the deadline.
pub async fn read(worker: &WorkerHandle, deadline: Instant) -> Result<Arc<Tokens>, ReadError> {
    worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    Ok(worker.state().replica().ok_or(ReadError::Unavailable)?.tokens())
}

/// Of the cluster secret; `None` in a cluster without security.
pub fn secret_mark(worker: &WorkerHandle) -> Option<[u8; 8]> {
    worker.state().options.cluster_secrets.as_ref().map(|secrets| secrets.current().mark())
}

/// Returns the outcome, and the revision of the state, which this does not change.
///
/// # Errors
/// [`WriteError::Refused`] in a cluster without security.
pub async fn create(
    worker: &WorkerHandle,
    token: Token,
    deadline: Instant,
) -> Result<(TokenOutcome, Revision), WriteError> {
    if token.grants.monitor {
        require_version(worker.state(), ("tokens with the grant monitor", version::MONITORS), deadline)
            .await?;
    }
    let checked = token.check();
    let command = Command::CreateToken { token: Box::new(token), now_ms: unix_ms() };
    change(worker, checked, command, deadline).await
}

/// Like [`create`], under the name of an existing token, which stays valid for `overlap`. Returns once all nodes obey that.
pub async fn replace(
    worker: &WorkerHandle,
    token: Token,
    overlap: Duration,
    deadline: Instant,
) -> Result<(TokenOutcome, Revision), WriteError> {
    require_version(worker.state(), ("replaced tokens", version::REPLACED_TOKENS), deadline).await?;
    check_own_token(worker, &token.name)?;
    let checked = token.check();
    let overlap_ms = u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX);
    let command = Command::ReplaceToken { token: Box::new(token), now_ms: unix_ms(), overlap_ms };
    let done = change(worker, checked, command, deadline).await?;
    outlast_trust(deadline).await.map(|()| done)
}

/// Like [`create`]. Returns once no node trusts the tokens that it had before.
pub async fn revoke(
    worker: &WorkerHandle,
    name: String,
    deadline: Instant,
) -> Result<(TokenOutcome, Revision), WriteError> {
    check_own_token(worker, &name)?;
    let done = change(worker, check_node_name(&name), Command::RevokeToken { name }, deadline).await?;
    outlast_trust(deadline).await.map(|()| done)
}

fn check_own_token(worker: &WorkerHandle, name: &str) -> Result<(), WriteError> {
    let hash = known(worker).named(name).map(|token| token.hash);
    check_own(worker.state(), |taken| hash.is_some_and(|hash| taken.tokens.contains(&hash)))
}

/// Refuses a change that following would undo within seconds.
pub(super) fn check_own(
    state: &NodeState,
    is_taken: impl Fn(&TakenCredentials) -> bool,
) -> Result<(), WriteError> {
    let follow = state.store().map(|store| store.follow()).unwrap_or_default();
    match &follow.following {
        Some(Following { source, pause: None, taken: Some(taken), .. }) if is_taken(taken) => Err(WriteError::Following {
            reason: format!(
                "this cluster takes its credentials from {source}: change them there, or run `vaultdb follow stop` first"
            ),
        }),
        _ => Ok(()),
    }
}

/// Returns once every node has to ask the leader before it accepts a token or user.
pub(super) async fn outlast_trust(deadline: Instant) -> Result<(), WriteError> {
    let waited = timeout_at(deadline.into(), sleep(TOKEN_TRUST + TRUST_MARGIN)).await;
    waited.map_err(|_| WriteError::unknown("the timeout ended before all nodes were sure to know the change"))
}

async fn change(
    worker: &WorkerHandle,
    checked: Result<(), BadInput>,
    command: Command,
    deadline: Instant,
) -> Result<(TokenOutcome, Revision), WriteError> {
    // Other nodes could not decode it.
    checked.map_err(|bad| WriteError::Refused { reason: bad.to_string() })?;
    require_security(worker.state(), "access tokens")?;
    let Applied { revision, result } = worker.submit(command, deadline).await?.applied;
    match result {
        ApplyResult::Token(outcome) => Ok((outcome, revision)),
        other => Err(WriteError::unknown(format!("unexpected result of a token change: {other:?}"))),
    }
}

pub(super) fn require_security(state: &NodeState, feature: &str) -> Result<(), WriteError> {
    if state.replica().is_some() && state.options.cluster_secrets.is_none() && !state.options.mode.is_etcd() {
        return Err(WriteError::Refused {
            reason: format!(
                "this cluster has no security, so it has no {feature}: see docs/operate/security.md"
            ),
        });
    }
    Ok(())
}

/// Checks that the cluster has the version that a feature needs. The feature is named in the plural.
///
/// # Errors
/// Fails if the cluster has an earlier version, or has none by the deadline.
pub async fn require_feature(
    worker: &WorkerHandle,
    feature: (&str, u32),
    deadline: Instant,
) -> Result<(), WriteError> {
    match worker.cluster_version() >= feature.1 {
        true => Ok(()),
        false => require_version(worker.state(), feature, deadline).await,
    }
}

/// Checks the cluster version for a feature above [`version::PEER_MIN`]. It waits until a leader has set at least that one.
///
/// # Errors
/// If the cluster has not reached that version by the deadline, or cannot have the feature.
pub(super) async fn require_version(
    state: &NodeState,
    (feature, needed): (&str, u32),
    deadline: Instant,
) -> Result<(), WriteError> {
    let refused = |reason: String| Err(WriteError::Refused { reason });
    let replica = state.replica().ok_or(WriteError::Unavailable)?;
    while replica.status().version < version::PEER_MIN {
        if Instant::now() >= deadline {
            return Err(WriteError::NoLeader);
        }
        sleep(VERSION_POLL).await;
    }
    let version = replica.status().version;
    if version < needed {
        return refused(format!(
            "{feature} need cluster version {needed}, this cluster has version {version}: upgrade all members"
        ));
    }
    Ok(())
}
