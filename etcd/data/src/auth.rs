//! Converts users and roles from and to etcd's records. Both systems keep passwords as bcrypt hashes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use vaultdb_kv::credentials::Credential;
use vaultdb_kv::users::{PasswordHash, Permission, Rights, Users, ROOT};
use vaultdb_kv::Tokens;

use crate::bbolt::{BoltFile, Builder};
use crate::error::{quoted, refused, EtcdDataError, Result};
use crate::schema::{decode, AUTH, AUTH_ENABLED, AUTH_REVISION, ROLES, USERS};

/// Well above what VaultDB's limits allow. Decoded, a record can take 40 times its size.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// In the order of etcd's numbers for them.
const RIGHTS: [Rights; 3] = [Rights::Read, Rights::Write, Rights::ReadWrite];

/// `authpb.User`.
#[derive(Message)]
struct StoredUser {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserOptions>,
}

#[derive(Message)]
struct UserOptions {
    #[prost(bool, tag = "1")]
    no_password: bool,
}

/// `authpb.Role`.
#[derive(Message)]
struct StoredRole {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<StoredPermission>,
}

#[derive(Message)]
struct StoredPermission {
    #[prost(uint32, tag = "1")]
    rights: u32,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    end: Vec<u8>,
}

pub(crate) fn read_users(file: &BoltFile) -> Result<Tokens> {
    let mut all = Tokens::default();
    file.scan(ROLES, |key, value| {
        let StoredRole { name, permissions } = decode_small(key, value)?;
        let convert = |StoredPermission { rights, key, end }| {
            Some(Permission { key, end, rights: *RIGHTS.get(rights as usize)? })
        };
        // Old releases of etcd keep invalid permissions, which allow nothing.
        let permissions = permissions.into_iter().filter_map(convert).filter(Permission::is_valid).collect();
        Credential::Role { name, permissions }.add_to(&mut all).map_err(|reason| unfit(key, &reason))
    })?;
    file.scan(USERS, |key, value| {
        let StoredUser { name, password, mut roles, options } = decode_small(key, value)?;
        let has_password = !password.is_empty() && options.is_none_or(|options| !options.no_password);
        let password = has_password.then_some(PasswordHash(password));
        roles.retain(|role| role == ROOT || all.users().roles().contains_key(role));
        let user = Credential::User { name, password, roles: roles.into_iter().collect() };
        user.add_to(&mut all).map_err(|reason| unfit(key, &reason))
    })?;
    Ok(all)
}

fn decode_small<M: Message + Default>(name: &[u8], record: Bytes) -> Result<M> {
    match record.len() {
        ..=RECORD_BYTES_MAX => decode(&format!("the user or role {}", quoted(name)), record),
        bytes => Err(unfit(name, &format!("it has {bytes} bytes"))),
    }
}

fn unfit(name: &[u8], reason: &str) -> EtcdDataError {
    refused(format!(
        "the user or role {} exceeds the limits of VaultDB ({reason}): change it in etcd, or restore with \
         --without-credentials",
        quoted(name)
    ))
}

/// The users and roles for a snapshot.
#[derive(Debug, Default)]
pub struct Auth {
    pub users: Arc<Users>,
    pub is_enabled: bool,
}

impl Auth {
    /// Like `auth enable`, this needs the user root with the role root. Without it, nobody could manage that etcd.
    pub fn new(users: Arc<Users>, is_wanted: bool) -> Self {
        let has_root = users.users().get(ROOT).is_some_and(|user| user.roles.contains(ROOT));
        Self { users, is_enabled: is_wanted && has_root }
    }

    pub(crate) fn write(&self, file: &mut Builder<'_>) -> io::Result<()> {
        let revision = self.users.etcd_revision().to_be_bytes().to_vec();
        let state = [(AUTH_ENABLED.into(), vec![self.is_enabled.into()]), (AUTH_REVISION.into(), revision)];
        file.bucket(AUTH, state.map(Ok))?;
        let users = self.users.users().values().map(|user| {
            let stored = StoredUser {
                name: user.name.clone(),
                password: user.password.as_ref().map(|hash| hash.bcrypt().to_owned()).unwrap_or_default(),
                roles: user.roles.iter().cloned().collect(),
                options: Some(UserOptions { no_password: user.password.is_none() }),
            };
            Ok((user.name.clone().into(), stored.encode_to_vec()))
        });
        file.bucket(USERS, users)?;
        let roles = self.users.roles().values().map(|role| {
            let permissions = role.permissions.iter().cloned().map(|Permission { key, end, rights }| {
                let rights = RIGHTS.iter().position(|known| *known == rights).expect("it has all");
                StoredPermission { rights: rights as u32, key, end }
            });
            let stored = StoredRole { name: role.name.clone(), permissions: permissions.collect() };
            Ok((role.name.clone().into(), stored.encode_to_vec()))
        });
        file.bucket(ROLES, roles)
    }
}
