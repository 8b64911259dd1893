//! All users and roles of a cluster, and what each command does to them.
//!
//! Invariant: a command that fails changes nothing, and each role of a user exists, except for [`ROOT`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::account::{Account, User, ROOT};
use super::change::{UserChange, UserOutcome};
use super::password_hash::PasswordHash;
use super::role::{Permission, Role};
use super::session_key::SessionKey;

/// Like the following limits, it decides outcomes: a change needs a new cluster version.
pub const USERS_MAX: usize = 10_000;
pub const ROLES_MAX: usize = 10_000;
/// With the next limit, it bounds the work to check one key.
pub const USER_ROLES_MAX: usize = 32;
pub const ROLE_PERMISSIONS_MAX: usize = 128;
/// The keys in the permissions of one role.
pub const ROLE_BYTES_MAX: usize = 16 * 1024;

/// A copy shares the users and roles.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Users {
    revision: u64,
    users: BTreeMap<String, Arc<User>>,
    roles: BTreeMap<String, Arc<Role>>,
    /// Only nodes in etcd's place use this and the next field. Both are stored separately.
    #[serde(skip)]
    is_auth_enabled: bool,
    #[serde(skip)]
    session_key: Option<SessionKey>,
}

/// Whether something was changed.
type Changed = Result<bool, UserOutcome>;

impl Users {
    pub fn new(revision: u64, users: Vec<User>, roles: Vec<Role>) -> Self {
        Self {
            revision,
            users: users.into_iter().map(|user| (user.name.clone(), user.into())).collect(),
            roles: roles.into_iter().map(|role| (role.name.clone(), role.into())).collect(),
            is_auth_enabled: false,
            session_key: None,
        }
    }

    #[must_use]
    pub fn with_auth_enabled(self, is_auth_enabled: bool) -> Self {
        Self { is_auth_enabled, ..self }
    }

    /// The switch of `etcdctl auth enable`. Only nodes that run in etcd's place obey it (ADR 48).
    pub fn is_auth_enabled(&self) -> bool {
        self.is_auth_enabled
    }

    #[must_use]
    pub fn with_session_key(self, session_key: Option<SessionKey>) -> Self {
        Self { session_key, ..self }
    }

    /// The key exists from the first sign-in until authentication is disabled.
    pub fn session_key(&self) -> Option<&SessionKey> {
        self.session_key.as_ref()
    }

    /// Gives the grant `monitor` to the roles that [`Users::monitoring_roles`] has named.
    #[must_use]
    pub fn with_monitoring_roles(mut self, names: BTreeSet<String>) -> Self {
        for (_, role) in self.roles.iter_mut().filter(|(name, _)| names.contains(*name)) {
            Arc::make_mut(role).monitor = true;
        }
        self
    }

    /// Returns the names of the roles with the grant `monitor`.
    pub fn monitoring_roles(&self) -> BTreeSet<&str> {
        self.roles.values().filter(|role| role.monitor).map(|role| role.name.as_str()).collect()
    }

    /// Counts the changes.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the revision that etcd's clients see. A JWT that names an earlier one is outdated.
    ///
    /// etcd counts from 1, and its `auth enable` outdates no token. So that change is left out while authentication is on.
    pub fn etcd_revision(&self) -> u64 {
        self.revision + 1 - u64::from(self.is_auth_enabled)
    }

    /// Continues the count of an etcd, so that its outdated JWTs stay outdated.
    #[must_use]
    pub fn with_etcd_revision(self, etcd_revision: u64) -> Self {
        Self { revision: self.revision + etcd_revision.saturating_sub(self.etcd_revision()), ..self }
    }

    pub fn users(&self) -> &BTreeMap<String, Arc<User>> {
        &self.users
    }

    pub fn roles(&self) -> &BTreeMap<String, Arc<Role>> {
        &self.roles
    }

    pub fn account(&self, name: &str) -> Option<Account> {
        let user = self.users.get(name)?.clone();
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role).cloned()).collect();
        Some(Account { user, roles, revision: self.revision })
    }

    pub(crate) fn apply(&mut self, change: &UserChange) -> UserOutcome {
        let changed = match change {
            _ if self.is_auth_enabled && change.removes_root() => Err(UserOutcome::RootNeeded),
            UserChange::SwitchAuth { is_enabled } => self.switch_auth(*is_enabled),
            UserChange::OfferSessionKey(key) => {
                if self.is_auth_enabled {
                    self.session_key.get_or_insert_with(|| key.clone());
                }
                // Clients see the revision, and in etcd a sign-in does not change it.
                Ok(false)
            }
            UserChange::AddUser { name, password } => self.add_user(name, password),
            UserChange::DeleteUser { name } => {
                self.users.remove(name).map(|_| true).ok_or(UserOutcome::UserNotFound)
            }
            UserChange::SetPassword { name, password } => self.set_password(name, password),
            UserChange::EndSession { name, id } => self.end_session(name, *id),
            UserChange::GrantRole { user, role } => self.grant_role(user, role),
            UserChange::RevokeRole { user, role } => self.revoke_role(user, role),
            UserChange::AddRole { name } => self.add_role(name),
            UserChange::DeleteRole { name } => self.delete_role(name),
            UserChange::GrantPermission { role, permission } => self.grant_permission(role, permission),
            UserChange::RevokePermission { role, key, end } => self.revoke_permission(role, key, end),
            UserChange::SetMonitor { role, is_granted } => self.set_monitor(role, *is_granted),
        };
        self.revision += u64::from(changed == Ok(true));
        changed.err().unwrap_or(UserOutcome::Done)
    }

    /// Without the user root, nobody could switch it off again.
    fn switch_auth(&mut self, is_enabled: bool) -> Changed {
        let has_root = self.users.get(ROOT).is_some_and(|root| root.roles.contains(ROOT));
        require(has_root || !is_enabled, UserOutcome::RootNeeded)?;
        self.session_key.take_if(|_| !is_enabled);
        Ok(std::mem::replace(&mut self.is_auth_enabled, is_enabled) != is_enabled)
    }

    fn add_user(&mut self, name: &str, password: &Option<PasswordHash>) -> Changed {
        require(!self.users.contains_key(name), UserOutcome::UserExists)?;
        require(self.users.len() < USERS_MAX, UserOutcome::TooManyUsers)?;
        let password = password.clone();
        let narrowed_at = self.revision + 1;
        let user = User { name: name.into(), password, roles: BTreeSet::new(), narrowed_at };
        self.users.insert(name.into(), user.into());
        Ok(true)
    }

    fn set_password(&mut self, name: &str, password: &Option<PasswordHash>) -> Changed {
        let user = Arc::make_mut(self.users.get_mut(name).ok_or(UserOutcome::UserNotFound)?);
        (user.password, user.narrowed_at) = (password.clone(), self.revision + 1);
        Ok(true)
    }

    /// Returns `false`, which leaves the revision of the users as it is, because a sign-out must not outdate the JWTs of others.
    fn end_session(&mut self, name: &str, id: u64) -> Changed {
        let user = Arc::make_mut(self.users.get_mut(name).ok_or(UserOutcome::UserNotFound)?);
        if let Some(password) = &mut user.password {
            password.end_session(id);
        }
        Ok(false)
    }

    fn grant_role(&mut self, user: &str, role: &str) -> Changed {
        let user = self.users.get_mut(user).ok_or(UserOutcome::UserNotFound)?;
        require(role == ROOT || self.roles.contains_key(role), UserOutcome::RoleNotFound)?;
        require(
            user.roles.len() < USER_ROLES_MAX || user.roles.contains(role),
            UserOutcome::TooManyRolesOfUser,
        )?;
        Ok(Arc::make_mut(user).roles.insert(role.into()))
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> Changed {
        let user = self.users.get_mut(user).ok_or(UserOutcome::UserNotFound)?;
        require(take_role(user, role, self.revision + 1), UserOutcome::RoleNotGranted)?;
        Ok(true)
    }

    fn add_role(&mut self, name: &str) -> Changed {
        require(!self.roles.contains_key(name), UserOutcome::RoleExists)?;
        require(self.roles.len() < ROLES_MAX, UserOutcome::TooManyRoles)?;
        let role = Role { name: name.into(), permissions: Vec::new(), monitor: false, narrowed_at: 0 };
        self.roles.insert(name.into(), role.into());
        Ok(true)
    }

    fn delete_role(&mut self, name: &str) -> Changed {
        self.roles.remove(name).ok_or(UserOutcome::RoleNotFound)?;
        for user in self.users.values_mut() {
            take_role(user, name, self.revision + 1);
        }
        Ok(true)
    }

    fn grant_permission(&mut self, role: &str, new: &Permission) -> Changed {
        let role = Arc::make_mut(self.roles.get_mut(role).ok_or(UserOutcome::RoleNotFound)?);
        if let Some(old) = role.permissions.iter_mut().find(|old| old.key == new.key && old.end == new.end) {
            if !new.rights.include(old.rights) {
                role.narrowed_at = self.revision + 1;
            }
            old.rights = new.rights;
            return Ok(true);
        }
        let bytes: usize = role.permissions.iter().chain([new]).map(Permission::bytes).sum();
        let has_room = role.permissions.len() < ROLE_PERMISSIONS_MAX && bytes <= ROLE_BYTES_MAX;
        require(has_room, UserOutcome::TooManyPermissions)?;
        let place = role.permissions.partition_point(|old| old.key <= new.key);
        role.permissions.insert(place, new.clone());
        Ok(true)
    }

    fn revoke_permission(&mut self, role: &str, key: &[u8], end: &[u8]) -> Changed {
        let role = Arc::make_mut(self.roles.get_mut(role).ok_or(UserOutcome::RoleNotFound)?);
        let place = role.permissions.iter().position(|old| old.key == key && old.end == end);
        role.permissions.remove(place.ok_or(UserOutcome::PermissionNotGranted)?);
        role.narrowed_at = self.revision + 1;
        Ok(true)
    }

    fn set_monitor(&mut self, role: &str, is_granted: bool) -> Changed {
        let role = Arc::make_mut(self.roles.get_mut(role).ok_or(UserOutcome::RoleNotFound)?);
        if !is_granted {
            require(role.monitor, UserOutcome::PermissionNotGranted)?;
            role.narrowed_at = self.revision + 1;
        }
        Ok(std::mem::replace(&mut role.monitor, is_granted) != is_granted)
    }
}

fn require(holds: bool, otherwise: UserOutcome) -> Result<(), UserOutcome> {
    holds.then_some(()).ok_or(otherwise)
}

/// Returns whether the user had it.
fn take_role(user: &mut Arc<User>, role: &str, revision: u64) -> bool {
    let had_it = user.roles.contains(role);
    if had_it {
        let user = Arc::make_mut(user);
        user.roles.remove(role);
        user.narrowed_at = revision;
    }
    had_it
}
