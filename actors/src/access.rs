//! Finds out who sends a request, by its bearer token.
//!
//! Invariant: once a change of the tokens is acknowledged, it holds on every node. A node asks the leader before it refuses
//! an unknown token. It accepts a known one only if its state is at most [`TOKEN_LEASE`] old, and a revocation is acknowledged
//! only after that time. [`TokenCheck::BestEffort`] is the exception (ADR 16).

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout_at};
use vaultdb_kv::{access, unix_ms, version, Consistency, Freshness, Principal, ReadError, WriteError};

use crate::node_state::NodeState;

/// Time between two looks for the version of a new cluster.
const VERSION_POLL: Duration = Duration::from_millis(20);
/// Longest wait for the leader with a token that this node does not know.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node trusts its tokens after the leader has confirmed them.
pub const TOKEN_LEASE: Duration = Duration::from_millis(500);
/// For clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_millis(50);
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

/// `None` if the token is not valid.
///
/// # Errors
/// If that is unknown at the deadline.
pub(crate) async fn authenticate(
    state: &NodeState,
    bearer: &str,
    check: TokenCheck,
    deadline: Instant,
) -> Result<Option<Principal>, ReadError> {
    // Before the lookup, so that the lease covers the tokens that it sees.
    let has_lease = state.node().is_some_and(|node| node.is_fresh(&within_lease()));
    let found = match find(state, bearer) {
        None => {
            look_up(state, deadline.min(Instant::now() + LOOKUP_TIMEOUT)).await?;
            find(state, bearer)
        }
        Some(Principal::Token(_)) if !has_lease => {
            renew_lease(state, check, deadline).await?;
            find(state, bearer)
        }
        known => known,
    };
    Ok(found.filter(|principal| match principal {
        Principal::Token(token) => token.is_valid(unix_ms()),
        Principal::Admin | Principal::Node(_) | Principal::NewNode => true,
    }))
}

fn within_lease() -> Freshness {
    Freshness { max_staleness: Some(TOKEN_LEASE), ..Consistency::Stale.into() }
}

/// Consensus answers all requests that wait with one question to the leader.
async fn freshen(state: &NodeState, wanted: Freshness, deadline: Instant) -> Result<(), ReadError> {
    state.node().ok_or(ReadError::Unavailable)?.freshen(wanted, deadline).await
}

/// Anyone can send unknown tokens, so their number is limited.
async fn look_up(state: &NodeState, deadline: Instant) -> Result<(), ReadError> {
    let _permit = state.token_lookups.try_acquire().map_err(|_| ReadError::Overloaded)?;
    freshen(state, Consistency::Linearizable.into(), deadline).await
}

async fn renew_lease(state: &NodeState, check: TokenCheck, deadline: Instant) -> Result<(), ReadError> {
    if check == TokenCheck::Strict {
        return freshen(state, Consistency::Linearizable.into(), deadline).await;
    }
    let is_paused = state.token_renewal_failed.read().is_some_and(|at| at.elapsed() < RENEWAL_PAUSE);
    // Not the request's deadline: a client could skip the check with a short timeout.
    if !is_paused && freshen(state, within_lease(), Instant::now() + TOKEN_LEASE).await.is_err() {
        *state.token_renewal_failed.write() = Some(Instant::now());
    }
    Ok(())
}

/// Returns once no node trusts the tokens that it had before this call.
///
/// # Errors
/// An unknown outcome at the deadline.
pub(crate) async fn wait_for_leases(deadline: Instant) -> Result<(), WriteError> {
    let expired = timeout_at(deadline.into(), sleep(TOKEN_LEASE + LEASE_MARGIN)).await;
    expired
        .map_err(|_| WriteError::unknown("the timeout ended before all nodes were sure to refuse the token"))
}

/// As far as this node knows. The token may have expired.
fn find(state: &NodeState, bearer: &str) -> Option<Principal> {
    let secrets = state.options.cluster_secrets.as_ref()?;
    match (secrets.verify_credential(bearer, unix_ms()), state.node()) {
        (Some(Principal::Node(id)), Some(node)) => {
            let is_member = node.status().members.iter().any(|other| other.member.id == id);
            is_member.then_some(Principal::Node(id))
        }
        // A node that has no cluster yet knows no members.
        (Some(Principal::Node(_)), None) => Some(Principal::NewNode),
        (Some(principal), _) => Some(principal),
        (None, node) => node?.tokens().find(&access::token_hash(bearer)).cloned().map(Principal::Token),
    }
}

/// Returns once the cluster has a version, if that has access tokens. The first leader of a new cluster sets it.
///
/// # Errors
/// If the cluster has none by the deadline, or cannot have tokens.
pub(crate) async fn wait_for_version(state: &NodeState, deadline: Instant) -> Result<(), WriteError> {
    let refused = |reason: String| Err(WriteError::Refused { reason });
    let node = state.node().ok_or(WriteError::Unavailable)?;
    if state.options.cluster_secrets.is_none() {
        return refused("this cluster has no security, so it has no access tokens".into());
    }
    while node.status().version == version::UNSET {
        if Instant::now() >= deadline {
            return Err(WriteError::NoLeader);
        }
        sleep(VERSION_POLL).await;
    }
    let (version, needed) = (node.status().version, version::ACCESS_TOKENS);
    if version < needed {
        return refused(format!(
            "access tokens need cluster version {needed}, this cluster has version {version}: upgrade all members"
        ));
    }
    Ok(())
}
