//! Which tokens, users and roles a restored cluster gets, and what that means for its clients (ADR 39).

use std::sync::Arc;

use clap::Args;
use vaultdb_etcd_data::{Database, EtcdDataError};
use vaultdb_kv::backup::SavedCredentials;
use vaultdb_kv::{ClusterSecrets, NodeMode, Tokens};

const REVIVED: &str =
    "tokens, users, passwords and rights that were revoked after this moment are valid again: \
                       revoke them before clients connect";
const SECURITY_OFF: &str = "the old cluster was secure, but this one has no cluster secret, so it has no TLS and lets \
                            anyone in: to keep it secure, restore with --cluster-secret-file and the old secret";
const AUTH_OFF: &str =
    "etcd required a user, but this cluster has no cluster secret, so it lets anyone in: to keep \
                        it secure, restore with --cluster-secret-file";
const AUTH_DISABLED: &str =
    "the backup does not enable authentication: if clients need users, run `etcdctl auth enable`";
const OTHER_SECRET: &str = "this is not the cluster secret that the old cluster had then, so clients need the new ca.pem, \
                            issued certificates must be created again, and users must sign in again: to avoid that, \
                            restore with --cluster-secret-file and the old secret";

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct CredentialArgs {
    /// Leave out all tokens, users and roles
    #[arg(long)]
    pub without_credentials: bool,
    /// Take the newest tokens, users and roles of an archive, whatever --to says
    #[arg(long, conflicts_with = "without_credentials")]
    pub newest_credentials: bool,
}

/// What the restore knows besides the backup.
#[derive(Debug, Clone, Copy)]
pub struct CredentialChoice<'s> {
    pub args: CredentialArgs,
    /// Of the new cluster.
    pub secrets: Option<&'s ClusterSecrets>,
    pub mode: NodeMode,
    /// Whether nothing is known to have been revoked since.
    pub are_newest: bool,
}

pub struct ChosenCredentials {
    pub tokens: Option<Arc<Tokens>>,
    /// Lines of `name: value` for the report.
    pub facts: Vec<String>,
    pub warnings: Vec<&'static str>,
}

impl CredentialChoice<'_> {
    /// # Errors
    /// If sealed credentials were altered.
    pub fn open(&self, saved: Option<&SavedCredentials>) -> Result<ChosenCredentials, String> {
        let wanted = saved.filter(|_| !self.args.without_credentials);
        let tokens = wanted.map(|saved| saved.open(self.secrets)).transpose()?.flatten();
        let restored = match (&tokens, wanted) {
            (Some(tokens), _) => Some(tokens.to_string()),
            (None, Some(_)) => Some("none, because they are sealed with the old cluster secret".into()),
            (None, None) if self.args.without_credentials => Some("none, as asked".into()),
            (None, None) => {
                self.secrets.map(|_| "none, because the backup has none: create them again".into())
            }
        };
        let of_secret = match (saved, self.secrets) {
            _ if self.mode == NodeMode::Etcd => {
                saved.is_none_or(SavedCredentials::had_secret).then_some(AUTH_DISABLED)
            }
            (Some(saved), None) => saved.were_required().then_some(SECURITY_OFF),
            (Some(saved), Some(secrets)) => (!saved.belong_to(secrets.current())).then_some(OTHER_SECRET),
            (None, _) => None,
        };
        let revives = !self.are_newest && tokens.as_ref().is_some_and(|tokens| !tokens.is_empty());
        let warnings = of_secret.into_iter().chain(revives.then_some(REVIVED)).collect();
        let facts = Vec::from_iter(restored.map(|restored| format!("restored credentials: {restored}")));
        Ok(ChosenCredentials { tokens, facts, warnings })
    }

    pub fn open_etcd(&self, database: &Database) -> Result<ChosenCredentials, EtcdDataError> {
        let tokens = (!self.args.without_credentials).then(|| database.credentials()).transpose()?;
        let restored = tokens.as_ref().map_or("none, as asked".into(), Tokens::to_string);
        let auth = if database.is_auth_enabled { "enabled" } else { "disabled" };
        let loses_auth = database.is_auth_enabled && self.secrets.is_none() && self.mode == NodeMode::Native;
        Ok(ChosenCredentials {
            tokens: tokens.map(Arc::new),
            facts: vec![format!("auth of etcd: {auth}"), format!("restored credentials: {restored}")],
            warnings: Vec::from_iter(loses_auth.then_some(AUTH_OFF)),
        })
    }
}
