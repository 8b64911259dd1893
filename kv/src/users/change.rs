//! The commands that change users and roles, and their outcomes. The encoding is positional: add variants at the end.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::account::ROOT;
use super::password_hash::PasswordHash;
use super::role::Permission;
use super::session_key::SessionKey;
use crate::bad_input::BadInput;

/// Of a user or a role. Twice the limit of a certificate's common name (RFC 5280).
pub const USER_NAME_BYTES_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserChange {
    AddUser {
        #[serde(deserialize_with = "decode_name")]
        name: String,
        password: Option<PasswordHash>,
    },
    DeleteUser {
        name: String,
    },
    SetPassword {
        name: String,
        password: Option<PasswordHash>,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        #[serde(deserialize_with = "decode_name")]
        name: String,
    },
    /// Also takes it from all users.
    DeleteRole {
        name: String,
    },
    /// Replaces the permission for the same keys.
    GrantPermission {
        role: String,
        permission: Permission,
    },
    RevokePermission {
        role: String,
        key: Vec<u8>,
        end: Vec<u8>,
    },
    SwitchAuth {
        is_enabled: bool,
    },
    /// Has no effect if there is a key, or if authentication is disabled.
    OfferSessionKey(SessionKey),
    /// Gives the grant `monitor` to a role, or takes it. This needs the cluster version [`MONITORS`](crate::version::MONITORS).
    SetMonitor {
        role: String,
        is_granted: bool,
    },
    /// Ends one session of a user. This needs the cluster version [`SESSION_IDS`](crate::version::SESSION_IDS).
    EndSession {
        name: String,
        id: u64,
    },
}

/// All but `Done` mean that nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserOutcome {
    Done,
    UserExists,
    /// An access token has the name.
    TokenExists,
    UserNotFound,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGranted,
    TooManyUsers,
    TooManyRoles,
    TooManyRolesOfUser,
    TooManyPermissions,
    /// Authentication would be enabled without a user root who has the role root.
    RootNeeded,
}

impl UserChange {
    /// Checks what a node requires of a change that it receives from another one.
    ///
    /// # Errors
    /// [`BadInput::Parameter`].
    pub fn check(&self) -> Result<(), BadInput> {
        match self {
            UserChange::AddUser { name, .. } | UserChange::AddRole { name } => check_name(name),
            _ => Ok(()),
        }
    }

    /// Those of the user and the role that it concerns.
    pub fn names(&self) -> Vec<&str> {
        match self {
            UserChange::AddUser { name, .. }
            | UserChange::DeleteUser { name }
            | UserChange::SetPassword { name, .. }
            | UserChange::EndSession { name, .. }
            | UserChange::AddRole { name }
            | UserChange::DeleteRole { name }
            | UserChange::SetMonitor { role: name, .. }
            | UserChange::GrantPermission { role: name, .. }
            | UserChange::RevokePermission { role: name, .. } => vec![name],
            UserChange::GrantRole { user, role } | UserChange::RevokeRole { user, role } => vec![user, role],
            UserChange::SwitchAuth { .. } | UserChange::OfferSessionKey(_) => Vec::new(),
        }
    }

    /// Whether the user root would no longer have the role root.
    pub fn removes_root(&self) -> bool {
        match self {
            UserChange::DeleteUser { name } | UserChange::DeleteRole { name } => name == ROOT,
            UserChange::RevokeRole { user, role } => user == ROOT && role == ROOT,
            _ => false,
        }
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        let besides_names = match self {
            UserChange::AddUser { password, .. } | UserChange::SetPassword { password, .. } => {
                password.as_ref().map_or(0, |hash| hash.0.len())
            }
            UserChange::GrantPermission { permission, .. } => permission.bytes(),
            UserChange::RevokePermission { key, end, .. } => key.len() + end.len(),
            _ => 0,
        };
        besides_names + self.names().into_iter().map(str::len).sum::<usize>()
    }
}

fn check_name(name: &str) -> Result<(), BadInput> {
    if (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    let reason = format!("it needs 1 to {USER_NAME_BYTES_MAX} bytes, without control characters");
    Err(BadInput::Parameter { name: "the name of a user or role", reason })
}

fn decode_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    check_name(&name).map(|()| name).map_err(D::Error::custom)
}
