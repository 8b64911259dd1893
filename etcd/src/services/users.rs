//! The methods of the service `Auth` for users.

use tonic::Code;
use vaultdb_actors::users;
use vaultdb_edge::user_rules;
use vaultdb_kv::users::{PasswordHash, UserChange, UserOutcome};

use super::auth::require_security;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, ResponseHeader,
};

pub(crate) async fn add(request: AuthUserAddRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let AuthUserAddRequest { name, password, options, hashed_password } = request;
    if name.is_empty() {
        // etcd has one error for both.
        return Err(Error::NO_TOKEN);
    }
    let password = match options.is_some_and(|options| options.no_password) {
        true => None,
        false => hash(password, &hashed_password, call).await?,
    };
    let header = change(UserChange::AddUser { name, password }, call).await?;
    Ok(call.reply(&AuthUserAddResponse { header }))
}

pub(crate) async fn get(
    AuthUserGetRequest { name }: AuthUserGetRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    call.authorize([user_rules::need_to_see_user(&call.caller, &name)])?;
    let all = users::read(&call.worker.node, call.deadline).await?;
    let roles = all.users().get(&name).ok_or(Error::USER_NOT_FOUND)?.roles.iter().cloned().collect();
    Ok(call.reply(&AuthUserGetResponse { header: call.worker.header(call.worker.node.revision()), roles }))
}

pub(crate) async fn list(_: AuthUserListRequest, call: &Call) -> Result<AnswerBody, Error> {
    let users = users::read(&call.worker.node, call.deadline).await?.users().keys().cloned().collect();
    Ok(call.reply(&AuthUserListResponse { header: call.worker.header(call.worker.node.revision()), users }))
}

pub(crate) async fn delete(request: AuthUserDeleteRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let header = change(UserChange::DeleteUser { name: request.name }, call).await?;
    Ok(call.reply(&AuthUserDeleteResponse { header }))
}

pub(crate) async fn change_password(
    request: AuthUserChangePasswordRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let password = hash(request.password, &request.hashed_password, call).await?;
    let header = change(UserChange::SetPassword { name: request.name, password }, call).await?;
    Ok(call.reply(&AuthUserChangePasswordResponse { header }))
}

pub(crate) async fn grant_role(
    request: AuthUserGrantRoleRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let header = change(UserChange::GrantRole { user: request.user, role: request.role }, call).await?;
    Ok(call.reply(&AuthUserGrantRoleResponse { header }))
}

pub(crate) async fn revoke_role(
    request: AuthUserRevokeRoleRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let header = change(UserChange::RevokeRole { user: request.name, role: request.role }, call).await?;
    Ok(call.reply(&AuthUserRevokeRoleResponse { header }))
}

/// An empty password is none.
async fn hash(password: String, hashed: &str, call: &Call) -> Result<Option<PasswordHash>, Error> {
    require_security(call)?;
    if !hashed.is_empty() {
        // Its cost could be hours for each sign-in.
        return Err(Error::invalid("hashedPassword is not supported: send the password"));
    }
    if password.is_empty() {
        return Ok(None);
    }
    let hash = user_rules::hash_password::<Error>(&call.worker.node, password, call.deadline).await?;
    call.recheck_token().await.map(|()| Some(hash))
}

/// Of a user or a role. Returns the header of the answer.
pub(super) async fn change(change: UserChange, call: &mut Call) -> Result<Option<ResponseHeader>, Error> {
    call.names = user_rules::audit_names(&change);
    require_security(call)?;
    change.check()?;
    if user_rules::risks_lockout(&call.caller, &change) {
        return Err(Error::INVALID_MANAGEMENT);
    }
    let (outcome, revision) = users::change(&call.writer(), change, call.deadline).await?;
    refusal(outcome).map_or(Ok(call.worker.header(revision)), Err)
}

fn refusal(outcome: UserOutcome) -> Option<Error> {
    let of_etcd = |text| Error::fixed(Code::FailedPrecondition, text);
    Some(match outcome {
        UserOutcome::UserExists => of_etcd("etcdserver: user name already exists"),
        UserOutcome::UserNotFound => Error::USER_NOT_FOUND,
        UserOutcome::RoleExists => of_etcd("etcdserver: role name already exists"),
        UserOutcome::RoleNotFound => Error::ROLE_NOT_FOUND,
        UserOutcome::RoleNotGranted => of_etcd("etcdserver: role is not granted to the user"),
        UserOutcome::PermissionNotGranted => of_etcd("etcdserver: permission is not granted to the role"),
        UserOutcome::RootNeeded => Error::INVALID_MANAGEMENT,
        _ => Error::new(Code::FailedPrecondition, user_rules::refusal(outcome)?),
    })
}
