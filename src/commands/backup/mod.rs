//! `vaultdb backup`: saves, verifies and lists backups, in files and in archives.

mod archive;
mod command;
mod download;
mod durable_file;
mod etcd_file;
mod file;
mod input;
mod listing;
mod packing;
mod place;

pub use command::BackupArgs;
pub use file::describe;
pub use input::{failed_at, read_backup, Input};
pub use place::{archive_access, avoid_damage, read_identities, Place};
