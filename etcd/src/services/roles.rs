//! The methods of the service `Auth` for roles.

use vaultdb_actors::users;
use vaultdb_edge::user_rules;
use vaultdb_kv::users::UserChange;

use super::users::change;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::permission;
use crate::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse,
    AuthRoleListRequest, AuthRoleListResponse, AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse,
};

pub(crate) async fn add(
    AuthRoleAddRequest { name }: AuthRoleAddRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    if name.is_empty() {
        return Err(Error::EMPTY_ROLE);
    }
    let header = change(UserChange::AddRole { name }, call).await?;
    Ok(call.reply(&AuthRoleAddResponse { header }))
}

pub(crate) async fn get(
    AuthRoleGetRequest { role }: AuthRoleGetRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    call.authorize([user_rules::need_to_see_role(&call.caller, &role)])?;
    let all = users::read(&call.worker.node, call.deadline).await?;
    let perm = all
        .roles()
        .get(&role)
        .ok_or(Error::ROLE_NOT_FOUND)?
        .permissions
        .iter()
        .map(permission::encode)
        .collect();
    Ok(call.reply(&AuthRoleGetResponse { header: call.worker.header(call.worker.node.revision()), perm }))
}

pub(crate) async fn list(_: AuthRoleListRequest, call: &Call) -> Result<AnswerBody, Error> {
    let roles = users::read(&call.worker.node, call.deadline).await?.roles().keys().cloned().collect();
    Ok(call.reply(&AuthRoleListResponse { header: call.worker.header(call.worker.node.revision()), roles }))
}

pub(crate) async fn delete(request: AuthRoleDeleteRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let header = change(UserChange::DeleteRole { name: request.role }, call).await?;
    Ok(call.reply(&AuthRoleDeleteResponse { header }))
}

pub(crate) async fn grant(
    request: AuthRoleGrantPermissionRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let permission = request.perm.ok_or(Error::NO_PERMISSION)?;
    let permission = permission::decode(permission).ok_or(Error::INVALID_MANAGEMENT)?;
    let header = change(UserChange::GrantPermission { role: request.name, permission }, call).await?;
    Ok(call.reply(&AuthRoleGrantPermissionResponse { header }))
}

pub(crate) async fn revoke(
    request: AuthRoleRevokePermissionRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let AuthRoleRevokePermissionRequest { role, key, range_end } = request;
    let header =
        change(UserChange::RevokePermission { role, key: key.into(), end: range_end.into() }, call).await?;
    Ok(call.reply(&AuthRoleRevokePermissionResponse { header }))
}
