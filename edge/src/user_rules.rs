//! The rules for looking at users and roles, and for changing them. All changes need [`Need::Admin`], except that users may set their own
//! password and sign out.

use std::time::Instant;

use vaultdb_actors::users::{self, PASSWORD_BYTES_MAX};
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::users::{
    PasswordHash, UserChange, UserOutcome, ROLES_MAX, ROLE_BYTES_MAX, ROLE_PERMISSIONS_MAX, USERS_MAX,
    USER_ROLES_MAX,
};
use vaultdb_kv::{BadInput, Need, Principal, ReadError};

use crate::audit_log::audit_name;
use crate::caller::Caller;

/// Users may look at themselves.
pub fn need_to_see_user(caller: &Caller, name: &str) -> Need<'static> {
    match caller.principal() {
        Some(Principal::User(account)) if account.user.name == name => Need::Identity,
        _ => Need::Admin,
    }
}

/// Users may look at their own roles.
pub fn need_to_see_role(caller: &Caller, name: &str) -> Need<'static> {
    match caller.principal() {
        Some(Principal::User(account)) if account.user.roles.contains(name) => Need::Identity,
        _ => Need::Admin,
    }
}

/// Whether the change removes the user or the role `root`, or separates them. Only those who have the cluster secret may do that,
/// because they cannot be locked out. Nor can anyone while authentication is disabled.
pub fn risks_lockout(caller: &Caller, change: &UserChange) -> bool {
    change.removes_root() && !matches!(caller.principal(), Some(Principal::Admin | Principal::Anyone))
}

pub fn audit_names(change: &UserChange) -> Vec<String> {
    change.names().into_iter().map(|name| audit_name(name.as_bytes())).collect()
}

/// It may wait for its turn, so check the caller's token again afterwards. `E` is the error of the port.
pub async fn hash_password<E>(
    worker: &WorkerHandle,
    password: String,
    deadline: Instant,
) -> Result<PasswordHash, E>
where
    E: From<BadInput> + From<ReadError>,
{
    let reason = match password.len() {
        0 => "must not be empty".to_owned(),
        1..=PASSWORD_BYTES_MAX => return Ok(users::hash_password(worker, password, deadline).await?),
        bytes => format!("it has {bytes} bytes, the limit is {PASSWORD_BYTES_MAX}"),
    };
    Err(BadInput::Parameter { name: "password", reason }.into())
}

/// Why nothing was changed; `None` if the change was made.
pub fn refusal(outcome: UserOutcome) -> Option<String> {
    Some(match outcome {
        UserOutcome::Done => return None,
        UserOutcome::UserExists => "the user already exists".into(),
        UserOutcome::UserNotFound => "there is no such user".into(),
        UserOutcome::RoleExists => "the role already exists".into(),
        UserOutcome::RoleNotFound => "there is no such role".into(),
        UserOutcome::RoleNotGranted => "the user does not have this role".into(),
        UserOutcome::PermissionNotGranted => "the role has no permission that is exactly this one".into(),
        UserOutcome::TokenExists => "an access token has this name: choose another, or revoke the token".into(),
        UserOutcome::RootNeeded => "authentication needs the user root with the role root".into(),
        UserOutcome::TooManyUsers => format!("a cluster has at most {USERS_MAX} users: delete one"),
        UserOutcome::TooManyRoles => format!("a cluster has at most {ROLES_MAX} roles: delete one"),
        UserOutcome::TooManyRolesOfUser => format!("a user has at most {USER_ROLES_MAX} roles: revoke one"),
        UserOutcome::TooManyPermissions => format!(
            "a role has at most {ROLE_PERMISSIONS_MAX} permissions with {ROLE_BYTES_MAX} bytes of keys: use a second role"
        ),
    })
}
