//! Users, roles and signing in: `/v1/users`, `/v1/roles`, `/v1/sessions`.
//!
//! Invariant: no answer has a password or its hash.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use actix_web::dev::Payload;
use serde::Deserialize;
use serde_json::json;
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::users;
use vaultdb_client::{Permission, RoleInfo, UserInfo};
use vaultdb_edge::{audit_name, user_rules};
use vaultdb_kv::users::{PasswordHash, Role, User, UserChange, UserOutcome, Users};
use vaultdb_kv::{Need, ReadError, Session};

use crate::audit_log::note_names;
use crate::handlers::admin_request::AdminRequest;
use crate::handlers::body::{read_body, BodyLimit, SMALL_BODY};
use crate::problem::{Code, Problem};
use crate::request::json::parse;
use crate::request::key_path::percent_decode;
use crate::request::permission_json::PermissionBody;
use crate::request::query::{decode, find};
use crate::response::reply::Reply;
use crate::route::Route;
use crate::worker::{Call, Worker};

/// The keys of so many roles have at most 1.6 MiB.
const PAGE_ITEMS_MAX: usize = 100;
/// The longest name and password, if JSON writes each byte as `\u0000`, in UTF-16.
const SIGN_IN_BODY: BodyLimit = BodyLimit { bytes_max: 4 * 1024, ..SMALL_BODY };

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SignInBody {
    name: String,
    password: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserBody {
    name: String,
    password: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PasswordBody {
    /// Required, so that only an explicit `null` removes a password.
    #[serde(deserialize_with = "Option::deserialize")]
    password: Option<String>,
    /// Users who are not admins need this to change their own password.
    current_password: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RoleBody {
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RoleOfUserBody {
    role: String,
}

/// `POST /v1/sessions`. Anybody can send it, so it takes no place that others need. The limits of connections and of waiting
/// passwords bound it.
pub(crate) async fn sign_in(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    require_security(worker)?;
    let deadline = call.deadline(worker, &call.params()?);
    let body = read_body(worker, &call, payload, SIGN_IN_BODY, None, deadline).await?;
    if tokens::is_open(&worker.node, TokenCheck::BestEffort, deadline).await? {
        return Err(Problem::new(Code::Conflict, "authentication is not enabled, so requests need no user"));
    }
    let SignInBody { name, password } = parse(&body)?;
    note_names(call.http, vec![audit_name(name.as_bytes())]);
    match open_session(worker, call, &name, password, deadline).await? {
        Some(token) => Ok(Reply::json(&json!({ "token": token }))),
        None => Err(Problem::new(Code::Unauthenticated, "the name or the password is wrong")),
    }
}

/// Returns `None` if the name or the password is wrong.
async fn open_session(
    worker: &Worker,
    call: Call<'_>,
    name: &str,
    password: String,
    deadline: Instant,
) -> Result<Option<String>, Problem> {
    let client = call.http.peer_addr().unwrap_or(worker.shared.own_address).ip();
    users::sign_in(&worker.node, client, name, password, deadline).await.map_err(|error| match error {
        ReadError::Overloaded => Problem::new(
            Code::Overloaded,
            "too many passwords are wrong or wait for their check: try again soon",
        ),
        error => error.into(),
    })
}

/// `DELETE /v1/sessions` ends the session with which it is sent.
pub(crate) async fn sign_out(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    let Some(Session { user, id, .. }) = call.caller.session() else {
        let detail = "the request has no session: only a sign-in with a password begins one. An admin can revoke a token";
        return Err(Problem::new(Code::Conflict, detail));
    };
    // The change has no author, so that it also succeeds if the user loses a permission meanwhile.
    match users::change(&worker.node, UserChange::EndSession { name: user, id }, request.deadline).await? {
        (UserOutcome::Done | UserOutcome::UserNotFound, revision) => {
            Ok(Reply::json(&json!({ "revision": revision })).at(revision))
        }
        (outcome, _) => Err(refusal(outcome)),
    }
}

/// `GET /v1/users` and `GET /v1/roles`
pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let after = find(call.http.uri().query(), "after", |name| Ok(decode(name)?.into_owned()))?;
    let (all, after) = (read(worker, call).await?, after.unwrap_or_default());
    Ok(match call.route {
        Route::Users => page("users", all.users(), &after, user_view),
        _ => page("roles", all.roles(), &after, role_view),
    })
}

/// `GET /v1/users/{name}`
pub(crate) async fn user(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let name = name_in_path(call)?;
    call.caller.check(&user_rules::need_to_see_user(call.caller, &name))?;
    let user = read(worker, call).await?.users().get(&name).map(|user| user_view(user));
    Ok(Reply::json(&user.ok_or_else(|| refusal(UserOutcome::UserNotFound))?))
}

/// `GET /v1/roles/{name}`
pub(crate) async fn role(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let name = name_in_path(call)?;
    call.caller.check(&user_rules::need_to_see_role(call.caller, &name))?;
    let role = read(worker, call).await?.roles().get(&name).map(|role| role_view(role));
    Ok(Reply::json(&role.ok_or_else(|| refusal(UserOutcome::RoleNotFound))?))
}

/// `POST` and `DELETE` on all routes of users and roles.
pub(crate) async fn change(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    if call.route == Route::UserPassword {
        call.caller.check(&user_rules::need_to_see_user(call.caller, &name_in_path(call)?))?;
    }
    require_security(worker)?;
    let request = AdminRequest::read(worker, &call, payload).await?;
    let change = parse_change(worker, call, &request).await?;
    note_names(call.http, user_rules::audit_names(&change));
    change.check()?;
    if user_rules::risks_lockout(call.caller, &change) {
        let detail =
            "only a token from `vaultdb token admin` may remove the user or role root, or separate them";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    match users::change(&call.writer(worker), change, request.deadline).await? {
        (UserOutcome::Done, revision) => Ok(Reply::json(&json!({ "revision": revision })).at(revision)),
        (outcome, _) => Err(refusal(outcome)),
    }
}

async fn parse_change(
    worker: &Worker,
    call: Call<'_>,
    AdminRequest { body, deadline, .. }: &AdminRequest,
) -> Result<UserChange, Problem> {
    let name = name_in_path(call)?;
    Ok(match call.route {
        Route::Users => {
            let UserBody { name, password } = parse(body)?;
            UserChange::AddUser { name, password: hash(worker, call, password, *deadline).await? }
        }
        Route::User => UserChange::DeleteUser { name },
        Route::UserPassword => {
            let PasswordBody { password, current_password } = parse(body)?;
            if password.is_none() {
                call.caller.check(&Need::Admin)?;
            }
            if current_password.is_some() || !call.caller.may(&Need::Admin) {
                check_current_password(worker, call, &name, current_password, *deadline).await?;
            }
            UserChange::SetPassword { name, password: hash(worker, call, password, *deadline).await? }
        }
        Route::UserGrant => UserChange::GrantRole { user: name, role: parse::<RoleOfUserBody>(body)?.role },
        Route::UserRevoke => UserChange::RevokeRole { user: name, role: parse::<RoleOfUserBody>(body)?.role },
        Route::Roles => UserChange::AddRole { name: parse::<RoleBody>(body)?.name },
        Route::Role => UserChange::DeleteRole { name },
        Route::RoleGrant => parse::<PermissionBody>(body)?.grant(name)?,
        Route::RoleRevoke => parse::<PermissionBody>(body)?.revoke(name)?,
        _ => return Err(Problem::new(Code::Internal, "the route does not change users")),
    })
}

/// Whoever has only stolen a session must not be able to take the account over. The guesses count like those of a sign-in.
/// An admin is not asked, because it may set any password.
async fn check_current_password(
    worker: &Worker,
    call: Call<'_>,
    name: &str,
    password: Option<String>,
    deadline: Instant,
) -> Result<(), Problem> {
    let missing =
        "to change your own password, also give current_password. With `vaultdb`, sign in with --user";
    let password = password.ok_or_else(|| Problem::new(Code::Forbidden, missing))?;
    let session = open_session(worker, call, name, password, deadline).await?;
    session.map(drop).ok_or_else(|| Problem::new(Code::Forbidden, "the current password is wrong"))
}

async fn hash(
    worker: &Worker,
    call: Call<'_>,
    password: Option<String>,
    deadline: Instant,
) -> Result<Option<PasswordHash>, Problem> {
    let Some(password) = password else { return Ok(None) };
    let hash = user_rules::hash_password::<Problem>(&worker.node, password, deadline).await?;
    call.recheck_token(worker).await.map(|()| Some(hash))
}

async fn read(worker: &Worker, call: Call<'_>) -> Result<Arc<Users>, Problem> {
    require_security(worker)?;
    let params = call.params()?;
    let _permit = worker.shared.edge.admission.admit()?;
    Ok(users::read(&worker.node, call.deadline(worker, &params)).await?)
}

fn page<T, V: serde::Serialize>(
    field: &str,
    all: &BTreeMap<String, Arc<T>>,
    after: &str,
    view: fn(&T) -> V,
) -> Reply {
    let mut rest = all.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
    let (names, items): (Vec<_>, Vec<_>) =
        rest.by_ref().take(PAGE_ITEMS_MAX).map(|(name, item)| (name, view(item))).unzip();
    Reply::json(&json!({ field: items, "next": rest.next().and(names.last()) }))
}

fn user_view(user: &User) -> UserInfo {
    let roles = user.roles.iter().cloned().collect();
    UserInfo { name: user.name.clone(), roles, has_password: user.password.is_some() }
}

fn role_view(role: &Role) -> RoleInfo {
    let permissions = role.permissions.iter().map(Permission::from).collect();
    RoleInfo { name: role.name.clone(), permissions, monitor: role.monitor }
}

fn name_in_path(call: Call<'_>) -> Result<String, Problem> {
    let name = percent_decode(call.raw_key).ok().and_then(|bytes| String::from_utf8(bytes.into()).ok());
    name.ok_or_else(|| Problem::parameter("name", "must be percent-encoded UTF-8"))
}

fn refusal(outcome: UserOutcome) -> Problem {
    let code = match outcome {
        UserOutcome::UserNotFound => Code::UserNotFound,
        UserOutcome::RoleNotFound => Code::RoleNotFound,
        _ => Code::Conflict,
    };
    Problem::new(code, user_rules::refusal(outcome).unwrap_or_default())
}

/// Otherwise anybody could add an admin, who would remain after the cluster is secured (ADR 30).
fn require_security(worker: &Worker) -> Result<(), Problem> {
    match worker.has_users() {
        true => Ok(()),
        false => Err(Problem::new(
            Code::Conflict,
            "this cluster has no security, so it has no users or roles: see docs/operate/security.md",
        )),
    }
}
