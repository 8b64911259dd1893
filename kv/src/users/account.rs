//! A user, and what the permissions of its roles allow together.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

use super::password_hash::PasswordHash;
use super::role::{cover, Permission, Rights, Role};
use crate::key::Key;
use crate::key_set::{KeyBounds, KeySet};
use crate::key_union::KeyUnion;
use crate::member::check_node_name;
use crate::sha256::Sha256;

/// The name of the role that allows everything, even if it was never added. By etcd's convention, a user of this name has it.
pub const ROOT: &str = "root";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    /// Without a password, the user signs in only with a certificate.
    pub password: Option<PasswordHash>,
    pub roles: BTreeSet<String>,
    /// The revision of the users at which it was added, or last lost a role or its password.
    pub(super) narrowed_at: u64,
}

impl User {
    /// Returns a stamp that changes each time a password is set, because of the salt. It reveals nothing without the salt.
    pub fn password_stamp(&self) -> Option<String> {
        self.password.as_ref().map(|hash| digest(hash.bcrypt()))
    }

    /// Log entries and backups need an owner in the form of a node name. Other names are replaced by their hash.
    pub(crate) fn lease_owner(&self) -> String {
        match check_node_name(&self.name) {
            Ok(()) => self.name.clone(),
            Err(_) => format!("{HASHED_OWNER}{}", digest(&self.name)),
        }
    }
}

/// The owner of a lease begins with this prefix if its user has a name that no node could have.
pub(crate) const HASHED_OWNER: &str = "user.";

fn digest(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::of(text))
}

/// A user with its roles, as they were at one revision of the users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub user: Arc<User>,
    pub(super) roles: Vec<Arc<Role>>,
    pub(super) revision: u64,
}

impl Account {
    pub(crate) fn is_root(&self) -> bool {
        self.user.roles.contains(ROOT)
    }

    pub(crate) fn has_permissions(&self) -> bool {
        self.roles.iter().any(|role| !role.permissions.is_empty())
    }

    pub(crate) fn may_monitor(&self) -> bool {
        self.roles.iter().any(|role| role.monitor)
    }

    pub(crate) fn has_key(&self, wanted: Rights, key: &Key) -> bool {
        self.permissions(wanted).any(|permission| permission.contains(key.as_bytes()))
    }

    pub(crate) fn has_range(&self, wanted: Rights, bounds: &KeyBounds) -> bool {
        cover(self.permissions(wanted).collect(), bounds)
    }

    /// Returns whether the account has lost nothing since `before`, not even a right that it gained in between.
    pub(crate) fn continues(&self, before: &Account) -> bool {
        self.user.name == before.user.name && self.has_lost_nothing_since(before.revision)
    }

    pub fn has_lost_nothing_since(&self, revision: u64) -> bool {
        let of_roles = self.roles.iter().map(|role| role.narrowed_at);
        of_roles.chain([self.user.narrowed_at]).all(|narrowed_at| narrowed_at <= revision)
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn writable_around(&self, key: &Key) -> Option<KeyBounds> {
        self.permissions(Rights::Write)
            .find(|permission| permission.contains(key.as_bytes()))
            .map(Permission::bounds)
    }

    pub(crate) fn granted(&self, rights: Rights) -> KeyUnion {
        let mut granted = KeyUnion::default();
        for permission in self.permissions(rights) {
            granted.add(&KeySet::Range(permission.bounds()));
        }
        granted
    }

    fn permissions(&self, wanted: Rights) -> impl Iterator<Item = &Permission> {
        let all = self.roles.iter().flat_map(|role| &role.permissions);
        all.filter(move |permission| permission.rights.include(wanted))
    }
}
