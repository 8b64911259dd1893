//! Reads the tokens, users and roles of a VaultDB, or the users and roles of an etcd.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{stream, StreamExt, TryStreamExt};
use vaultdb_actors::follow::{SourceCredentials, SourceError};
use vaultdb_kv::credentials::{decode_part, Credential};
use vaultdb_kv::users::{UserChange, ROOT, USER_NAME_BYTES_MAX};

use super::connection::Connection;
use super::errors::{self, malformed};
use crate::method::Method;
use crate::permission;
use crate::proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse,
};
use crate::proto::vaultdb::{CredentialsRequest, CredentialsResponse};
use crate::wire::Message;

/// Questions to an etcd at once. Each goes through its log.
const QUESTIONS_MAX: usize = 32;

type Read = Result<Option<SourceCredentials>, SourceError>;

pub(super) async fn read(connection: Arc<Connection>, is_vaultdb: bool, known: Option<u64>) -> Read {
    let read = match is_vaultdb {
        true => of_vaultdb(&connection, known).await,
        false => of_etcd(&connection, known).await,
    };
    read.map_err(errors::for_credentials)
}

async fn of_vaultdb(connection: &Connection, known: Option<u64>) -> Read {
    let request = CredentialsRequest { known_version: known.unwrap_or(0) };
    let (_, mut messages) = connection.call(Method::Credentials, &request).await?;
    let (mut answer, mut found, mut is_complete) =
        (CredentialsResponse::default(), SourceCredentials::default(), false);
    while !is_complete {
        is_complete = messages.read_part(&mut answer).await?;
        answer.parts.drain(..).try_for_each(|part| decode_part(&part, &mut found.all)).map_err(malformed)?;
    }
    messages.end().await?;
    found.version = Some(answer.version);
    found.secret_mark = Some(answer.secret_mark[..].try_into().map_err(malformed)?);
    Ok((found.version != known).then_some(found))
}

async fn of_etcd(connection: &Connection, known: Option<u64>) -> Read {
    let version = auth_revision(connection).await?;
    if version.is_some() && version == known {
        return Ok(None);
    }
    let mut found = SourceCredentials { version, ..SourceCredentials::default() };
    add_roles(connection, &mut found).await?;
    add_users(connection, &mut found).await?;
    match auth_revision(connection).await? == version {
        true => Ok(Some(found)),
        false => Err(errors::of_text("the users and roles have changed while they were read")),
    }
}

/// `None` for etcd 3.4, which lacks the method. Any other refusal is repeated by the next call.
async fn auth_revision(connection: &Connection) -> Result<Option<u64>, SourceError> {
    match ask::<AuthStatusResponse>(connection, Method::AuthStatus, AuthStatusRequest {}).await {
        Ok(status) => Ok(Some(status.auth_revision)),
        Err(SourceError::Refused { .. } | SourceError::PermissionDenied(_) | SourceError::NotEtcd(_)) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

async fn add_roles(connection: &Connection, found: &mut SourceCredentials) -> Result<(), SourceError> {
    let AuthRoleListResponse { roles, .. } =
        ask(connection, Method::RoleList, AuthRoleListRequest {}).await?;
    let get = |name: String| async move {
        let request = AuthRoleGetRequest { role: name.clone() };
        let AuthRoleGetResponse { perm, .. } = ask(connection, Method::RoleGet, request).await?;
        Ok::<_, SourceError>((name, perm))
    };
    let mut answers = stream::iter(roles).map(get).buffered(QUESTIONS_MAX).boxed();
    while let Some((name, perm)) = answers.try_next().await? {
        // Old releases of etcd keep invalid permissions, which allow nothing.
        let permissions = perm.into_iter().filter_map(permission::decode).collect();
        add(found, Credential::Role { name: name.clone(), permissions }, UserChange::DeleteRole { name });
    }
    Ok(())
}

async fn add_users(connection: &Connection, found: &mut SourceCredentials) -> Result<(), SourceError> {
    let AuthUserListResponse { users, .. } =
        ask(connection, Method::UserList, AuthUserListRequest {}).await?;
    let get = |name: String| async move {
        let request = AuthUserGetRequest { name: name.clone() };
        let AuthUserGetResponse { roles, .. } = ask(connection, Method::UserGet, request).await?;
        Ok::<_, SourceError>((name, roles))
    };
    let mut answers = stream::iter(users).map(get).buffered(QUESTIONS_MAX).boxed();
    while let Some((name, roles)) = answers.try_next().await? {
        let mut roles = BTreeSet::from_iter(roles);
        roles.retain(|role| role == ROOT || found.all.users().roles().contains_key(role));
        add(
            found,
            Credential::User { name: name.clone(), password: None, roles },
            UserChange::DeleteUser { name },
        );
    }
    Ok(())
}

/// Adds all of it or nothing.
fn add(found: &mut SourceCredentials, credential: Credential, undo: UserChange) {
    if credential.add_to(&mut found.all).is_err() {
        found.all.change_users(&undo);
        found.too_large.push(undo.names()[0].escape_debug().take(USER_NAME_BYTES_MAX).collect());
    }
}

async fn ask<M: prost::Message + Default>(
    connection: &Connection,
    method: Method,
    request: impl Message,
) -> Result<M, SourceError> {
    connection.call(method, &request).await?.1.only().await
}
