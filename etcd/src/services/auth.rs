//! The service `Auth`: signing in. `users.rs` and `roles.rs` have its other methods.
//!
//! Invariant: authentication is enabled if and only if the cluster is secure. No request changes that (ADR 30), except in
//! etcd mode (ADR 48).

use tonic::Code;
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::users;
use vaultdb_edge::{audit_name, Caller};
use vaultdb_kv::users::{UserChange, UserOutcome, ROOT};
use vaultdb_kv::{Need, Principal};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthStatusRequest,
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
};

const NOT_SECURE: Error = Error::fixed(
    Code::FailedPrecondition,
    "vaultdb: this cluster has no security, so passwords would not protect it: docs/operate/security.md shows how to secure it",
);
const ROOT_LACKS_ROLE: Error =
    Error::fixed(Code::FailedPrecondition, "etcdserver: root user does not have root role");
const ROOT_IS_MISSING: Error = Error::fixed(Code::FailedPrecondition, "etcdserver: root user does not exist");
const ALWAYS_ENABLED: Error =
    Error::fixed(Code::FailedPrecondition, "vaultdb: authentication cannot be disabled in a secure cluster");

pub(crate) fn status(_: AuthStatusRequest, call: &Call) -> Result<AnswerBody, Error> {
    if call.worker.node.mode().is_etcd() {
        call.caller.check(&Need::Admin)?;
    }
    let header = call.worker.header(call.worker.node.revision());
    let auth_revision = users::known(&call.worker.node).etcd_revision();
    Ok(call.reply(&AuthStatusResponse { header, enabled: call.worker.is_auth_enabled(), auth_revision }))
}

pub(crate) async fn enable(_: AuthEnableRequest, call: &Call) -> Result<AnswerBody, Error> {
    require_security(call)?;
    // Scripts for etcd rely on this error: `etcdctl auth enable` answers it by granting the role.
    let all = users::read(&call.worker.node, call.deadline).await?;
    match all.users().get(ROOT) {
        Some(root) if !root.roles.contains(ROOT) => return Err(ROOT_LACKS_ROLE),
        _ if call.worker.node.mode().is_etcd() => switch(true, call).await?,
        _ => {}
    }
    Ok(call.reply(&AuthEnableResponse { header: call.worker.header(call.worker.node.revision()) }))
}

pub(crate) async fn disable(_: AuthDisableRequest, call: &Call) -> Result<AnswerBody, Error> {
    if call.worker.node.mode().is_etcd() {
        switch(false, call).await?;
    } else if call.worker.is_secure() {
        return Err(ALWAYS_ENABLED);
    }
    Ok(call.reply(&AuthDisableResponse { header: call.worker.header(call.worker.node.revision()) }))
}

async fn switch(is_enabled: bool, call: &Call) -> Result<(), Error> {
    let (outcome, _) =
        users::change(&call.writer(), UserChange::SwitchAuth { is_enabled }, call.deadline).await?;
    (outcome == UserOutcome::Done).then_some(()).ok_or(ROOT_IS_MISSING)
}

pub(super) fn require_security(call: &Call) -> Result<(), Error> {
    call.worker.is_secure().then_some(()).ok_or(NOT_SECURE)
}

/// The password is that of a user, or the access token or JWT of that name. Either way, the answer is valid on all nodes.
pub(crate) async fn authenticate(
    AuthenticateRequest { name, password }: AuthenticateRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let is_open = tokens::is_open(&call.worker.node, TokenCheck::BestEffort, call.deadline).await?;
    if is_open || !call.worker.is_secure() {
        return Err(Error::AUTH_NOT_ENABLED);
    }
    call.names.push(audit_name(name.as_bytes()));
    let token = if is_token_of(&name, &password, call).await? {
        password
    } else {
        let client = call.client.address.ip();
        let session = users::sign_in(&call.worker.node, client, &name, password, call.deadline).await?;
        let session = session.ok_or(Error::AUTH_FAILED)?;
        // The password may have been changed meanwhile.
        admit(&session, call).await?.then_some(session).ok_or(Error::AUTH_FAILED)?
    };
    let header = call.worker.header(call.worker.node.revision());
    Ok(call.reply(&AuthenticateResponse { header, token }))
}

async fn is_token_of(name: &str, password: &str, call: &mut Call) -> Result<bool, Error> {
    admit(password, call).await?;
    Ok(match call.caller.principal() {
        Some(Principal::Token(token)) => token.name == name,
        // Admin tokens from the cluster secret have no name.
        Some(Principal::Admin) => name == ROOT,
        Some(Principal::User(account)) => call.caller.has_jwt() && account.user.name == name,
        _ => false,
    })
}

/// Makes the token that of the call. Returns whether it is valid.
async fn admit(token: &str, call: &mut Call) -> Result<bool, Error> {
    // etcd takes no JWT as a password.
    let jwt = call.worker.shared.edge.jwt.as_ref().filter(|_| !call.worker.node.mode().is_etcd());
    call.caller = Caller::with_token(Some(token), jwt);
    match call.admit().await {
        Err(error) if [Error::NO_TOKEN, Error::INVALID_TOKEN].contains(&error) => Ok(false),
        admitted => admitted.map(|()| true),
    }
}
