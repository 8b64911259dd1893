//! A snapshot or a data directory of etcd as the source of a restore (ADR 47).

use std::fs::File;
use std::io::{self, Read};
use std::iter::once;
use std::path::Path;
use std::sync::Arc;

use vaultdb_consensus::offline::RestorePlan;
use vaultdb_etcd_data::{Database, EtcdDataError};
use vaultdb_kv::backup::{BackupHeader, BackupSummary, Piece};
use vaultdb_kv::Tokens;

use super::credentials::CredentialChoice;

/// Ends a pipe that has no end before it fills a large disk. etcd advises against more than 8 GiB.
const PIPE_BYTES_MAX: u64 = 128 << 30;
const AUTH_OFF: &str =
    "etcd required a user, but this cluster has no cluster secret, so it lets anyone in: to keep \
                        it secure, restore with --cluster-secret-file";

/// A snapshot cannot be read from front to back, so one from a pipe needs a copy.
pub fn copy_of_pipe(pipe: impl Read, scratch_dir: &Path) -> io::Result<File> {
    let mut copy = tempfile::tempfile_in(scratch_dir)?;
    match io::copy(&mut pipe.take(PIPE_BYTES_MAX), &mut copy)? {
        PIPE_BYTES_MAX => {
            Err(io::Error::other(format!("a pipe may have {PIPE_BYTES_MAX} bytes: give a file")))
        }
        _ => Ok(copy),
    }
}

/// Also returns lines for the report.
pub fn credentials(
    database: &Database,
    plan: &RestorePlan,
    choice: CredentialChoice<'_>,
) -> Result<(Option<Arc<Tokens>>, String), EtcdDataError> {
    let tokens = (!choice.args.without_credentials).then(|| database.credentials()).transpose()?;
    let restored = tokens.as_ref().map_or("none, as asked".into(), Tokens::to_string);
    let auth = if database.is_auth_enabled { "enabled" } else { "disabled" };
    let mut lines = format!("auth of etcd: {auth}\nrestored credentials: {restored}\n");
    if database.is_auth_enabled && choice.secrets.is_none() && plan.addr.has_http_port() {
        lines.push_str(&format!("warning: {AUTH_OFF}\n"));
    }
    Ok((tokens.map(Arc::new), lines))
}

/// Those of a whole backup. etcd's file has no cluster id and no time, and its log has nothing to do with the new one.
pub fn pieces(
    database: &Database,
    plan: &RestorePlan,
) -> Result<impl Iterator<Item = Result<Piece, EtcdDataError>>, EtcdDataError> {
    let header = BackupHeader {
        cluster_id: "etcd".into(),
        node: String::new(),
        version: String::new(),
        revision: database.revision,
        term: 1,
        log_index: 1,
        cluster_version: plan.store.versions.newest,
        created_ms: 0,
        mark: None,
        omitted: None,
    };
    let end = BackupSummary { keys: 0, bytes: 0, sha256: String::new(), credentials: None };
    Ok(once(Ok(Piece::Header(header))).chain(database.pieces(&plan.data_dir)?).chain([Ok(Piece::End(end))]))
}
