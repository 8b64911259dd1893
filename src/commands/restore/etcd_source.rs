//! A snapshot or a data directory of etcd as the source of a restore (ADR 47).

use std::iter::once;
use std::sync::Arc;

use vaultdb_consensus::offline::RestorePlan;
use vaultdb_consensus::NodeMode;
use vaultdb_etcd_data::{Database, EtcdDataError};
use vaultdb_kv::backup::{BackupHeader, BackupSummary, Piece};
use vaultdb_kv::Tokens;

use super::credentials::CredentialChoice;

const AUTH_OFF: &str =
    "etcd required a user, but this cluster has no cluster secret, so it lets anyone in: to keep \
                        it secure, restore with --cluster-secret-file";

/// Also returns lines for the report.
pub fn credentials(
    database: &Database,
    choice: CredentialChoice<'_>,
) -> Result<(Option<Arc<Tokens>>, String), EtcdDataError> {
    let tokens = (!choice.args.without_credentials).then(|| database.credentials()).transpose()?;
    let restored = tokens.as_ref().map_or("none, as asked".into(), Tokens::to_string);
    let auth = if database.is_auth_enabled { "enabled" } else { "disabled" };
    let mut lines = format!("auth of etcd: {auth}\nrestored credentials: {restored}\n");
    if database.is_auth_enabled && choice.secrets.is_none() && choice.mode == NodeMode::Native {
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
        quotas: Default::default(),
    };
    let end = BackupSummary { keys: 0, bytes: 0, sha256: String::new(), credentials: None };
    Ok(once(Ok(Piece::Header(header))).chain(database.pieces(&plan.data_dir)?).chain([Ok(Piece::End(end))]))
}
