//! Users and roles as etcd has them: a part of the replicated state (ADR 30).
//!
//! `role.rs` has permissions on keys, `account.rs` what a user may do with them, `change.rs` the commands, and `table.rs` what
//! these do.

mod account;
mod change;
mod password_hash;
mod role;
mod session_key;
mod table;

pub(crate) use account::HASHED_OWNER;
pub use account::{Account, User, ROOT};
pub use change::{UserChange, UserOutcome, USER_NAME_BYTES_MAX};
pub use password_hash::PasswordHash;
pub use role::{Permission, Rights, Role};
pub use session_key::SessionKey;
pub use table::{Users, ROLES_MAX, ROLE_BYTES_MAX, ROLE_PERMISSIONS_MAX, USERS_MAX, USER_ROLES_MAX};

#[cfg(test)]
mod tests;
