//! The commands that manage tokens, users and roles.

pub mod certificate_files;
pub mod role;
pub mod token;
pub mod user;
