//! `vaultdb import`, in bounded memory.
//!
//! Invariant: nothing is written if a line could be meant in two ways, or if the input shows that it is incomplete.
//!
//! 1. `records` recognizes the format in a `sample`, and reads it with `csv`, `json`, `env`, `shell`, `docker`,
//!    `properties`, or as a `tree` for `kubernetes` and `flatten`. `foreign` names other files, and `completeness` refuses a part.
//! 2. `command` checks the whole input first, then reads it again in chunks. For that, `spool` copies a pipe.
//! 3. `upload` writes a chunk. The next one begins when it is complete, so the last value of a key wins.
//!
//! With `--dry-run`, `--changed`, `--prune` or a `directory`, `wanted` sorts the whole input for `deploy` instead. `plan` compares it with the
//! cluster, and `apply` writes the difference.
//! `error_response` keeps a failed download from pruning a folder. In a directory, `origins` tells which file that would be.
//! With `--from-etcd`, `from_etcd` reads the chunks from a running etcd instead.

mod apply;
mod command;
pub mod completeness;
pub mod csv;
mod decode;
mod deploy;
mod directory;
mod docker;
#[cfg(test)]
mod doubt_tests;
pub mod env;
mod error_response;
mod expiry;
pub mod flags;
mod flatten;
mod foreign;
mod from_etcd;
mod json;
mod kubernetes;
mod lines;
mod origins;
mod plan;
#[cfg(test)]
mod program_tests;
mod properties;
mod record;
pub mod records;
mod sample;
mod shell;
mod spool;
#[cfg(test)]
mod tests;
mod tree;
mod upload;
mod wanted;

pub use command::ImportArgs;
pub use tree::{from_yaml, Content, Node};
