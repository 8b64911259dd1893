//! Users and roles: reads and changes them, and signs users in.
//!
//! Invariant: as with [`tokens`], a change holds on every node once it is acknowledged.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use vaultdb_kv::users::{PasswordHash, UserChange, UserOutcome, Users};
use vaultdb_kv::{
    unix_ms, version, Applied, ApplyResult, Command, Consistency, ReadError, Revision, Session, WriteError,
};

use super::tokens;
use crate::handle::WorkerHandle;
use crate::options::Options;
pub use crate::passwords::PASSWORD_BYTES_MAX;

/// As far as this node knows.
pub fn known(worker: &WorkerHandle) -> Arc<Users> {
    worker.state().replica().map(|replica| replica.tokens().users().clone()).unwrap_or_default()
}

/// A linearizable read.
///
/// # Errors
/// If no leader confirms it by the deadline.
pub async fn read(worker: &WorkerHandle, deadline: Instant) -> Result<Arc<Users>, ReadError> {
    worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    Ok(known(worker))
}

/// Returns the outcome, and the revision of the keys, which this does not change.
///
/// # Errors
/// [`WriteError::Refused`] in a cluster without security.
pub async fn change(
    worker: &WorkerHandle,
    change: UserChange,
    deadline: Instant,
) -> Result<(UserOutcome, Revision), WriteError> {
    // Other nodes could not decode it.
    change.check().map_err(|bad| WriteError::Refused { reason: bad.to_string() })?;
    let state = worker.state();
    tokens::require_security(state, "users")?;
    if matches!(change, UserChange::SetMonitor { .. }) {
        tokens::require_version(state, ("roles with the grant monitor", version::MONITORS), deadline).await?;
    }
    if matches!(change, UserChange::EndSession { .. }) {
        tokens::require_version(state, ("sign-outs", version::SESSION_IDS), deadline).await?;
    }
    let changes_sign_in = matches!(change, UserChange::SetPassword { .. } | UserChange::EndSession { .. });
    tokens::check_own(state, |taken| taken.has_passwords || !changes_sign_in).map_err(
        |refusal| match change {
            UserChange::EndSession { .. } => WriteError::Following {
                reason: "a standby takes its users from its source: to end a session, set the password there"
                    .into(),
            },
            _ => refusal,
        },
    )?;
    // A node asks the leader about a user that it does not know, and nobody has a new role.
    let is_new = matches!(change, UserChange::AddUser { .. } | UserChange::AddRole { .. });
    let Applied { revision, result } =
        worker.submit(Command::ChangeUsers(change.into()), deadline).await?.applied;
    let ApplyResult::Users(outcome) = result else {
        return Err(WriteError::unknown(format!("unexpected result of a change of users: {result:?}")));
    };
    let is_alone = state.replica().is_some_and(|replica| replica.status().members.len() == 1);
    if !is_new && !is_alone {
        tokens::outlast_trust(deadline).await?;
    }
    Ok((outcome, revision))
}

/// # Errors
/// [`ReadError::Overloaded`] if too many passwords wait.
pub async fn hash_password(
    worker: &WorkerHandle,
    password: String,
    deadline: Instant,
) -> Result<PasswordHash, ReadError> {
    worker.state().passwords.hash(password, deadline).await
}

/// Returns a session, which [`tokens::authenticate`] accepts on every node; `None` if the name or the password is wrong.
///
/// # Errors
/// Without a leader. [`ReadError::Overloaded`] if too many passwords wait, or the client has sent too many wrong ones.
pub async fn sign_in(
    worker: &WorkerHandle,
    client: IpAddr,
    name: &str,
    password: String,
    deadline: Instant,
) -> Result<Option<String>, ReadError> {
    let state = worker.state();
    let Options { cluster_secrets, mode, .. } = &state.options;
    if cluster_secrets.is_none() && !mode.is_etcd() {
        return Ok(None);
    }
    if state.options.refuses_passwords {
        log::warn!("refused a password, because --auth-token names no priv-key");
        return Ok(None);
    }
    // Also for a known name, so that its answer does not differ from that for an unknown one.
    tokens::look_up(state, deadline).await?;
    let user = known(worker).users().get(name).cloned();
    let hash = user.as_ref().and_then(|user| user.password.clone());
    let is_right = state.passwords.verify((client, name), password, hash, deadline).await?;
    let Some(user) = user.filter(|_| is_right) else { return Ok(None) };
    let Some(mut session) = Session::of(&user) else { return Ok(None) };
    if worker.cluster_version() >= version::SESSION_IDS {
        session.assign_id(&user, unix_ms());
    }
    if mode.is_etcd() {
        create_session_key(worker, deadline).await?;
        session.issued_ms = Some(unix_ms());
    }
    Ok(tokens::session_secrets(state).map(|secrets| session.sign(secrets.current())))
}

/// Of several nodes that do this at once, the first one in the log wins.
async fn create_session_key(worker: &WorkerHandle, deadline: Instant) -> Result<(), ReadError> {
    if known(worker).session_key().is_none() {
        let offer = UserChange::OfferSessionKey(Session::random_key());
        worker.submit(Command::ChangeUsers(offer.into()), deadline).await.map_err(|_| ReadError::NoLeader)?;
        read(worker, deadline).await?;
    }
    Ok(())
}
