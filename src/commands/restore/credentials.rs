//! Which tokens, users and roles a restored cluster gets, and what that means for its clients (ADR 39).
//!
//! Invariant: only `--insecure` gives an open cluster where the old one demanded credentials.

use std::sync::Arc;

use clap::Args;
use vaultdb_etcd_data::Database;
use vaultdb_kv::backup::{BackupHeader, SavedCredentials};
use vaultdb_kv::{ClusterSecrets, NodeMode, Tokens};

use crate::failure::Failure;

const REVIVED: &str =
    "tokens, users, passwords and rights that were revoked after this moment are valid again: \
                       revoke them before clients connect";
const OTHER_SECRET: &str = "this is not the cluster secret that the old cluster had then, so clients need the new ca.pem, \
                            issued certificates must be created again, and users must sign in again: to avoid that, \
                            restore with --cluster-secret-file and the old secret";
const NO_SECRET: &str = "the old cluster demanded credentials, but this one has no cluster secret and would let anyone in: give \
                         --cluster-secret-file, with the old secret if there is one, or allow an open cluster with --insecure";
const NO_AUTH: &str = "the old cluster demanded credentials, but this backup does not enable authentication in etcd mode, so the \
                       cluster would let anyone in: allow that with VAULTDB_INSECURE=true, and then run `etcdctl auth enable`";
const SEALED: &str = "the tokens, users and roles are sealed with the old cluster secret: give it with --cluster-secret-file, or \
                      leave them out with --without-credentials. An archive may have others for an earlier --to with \
                      --old-credentials";
const OMITTED: &str =
    "the backup lacks the tokens, users and roles of its cluster: use another backup, or restore it with \
                       --without-credentials";

#[derive(Debug, Clone, Copy, Default, Args)]
#[group(multiple = false)]
pub struct CredentialArgs {
    /// Leave out all tokens, users and roles
    #[arg(long)]
    pub without_credentials: bool,
    /// Take the tokens, users and roles of the moment of --to, even those that were revoked later
    #[arg(long)]
    pub old_credentials: bool,
    /// Take the newest tokens, users and roles of the restored timeline, even if a later timeline has others
    #[arg(long)]
    pub newest_credentials: bool,
}

/// What the restore knows besides the backup.
#[derive(Debug, Clone, Copy)]
pub struct CredentialChoice<'s> {
    pub args: CredentialArgs,
    /// Of the new cluster.
    pub secrets: Option<&'s ClusterSecrets>,
    pub mode: NodeMode,
    /// Whether the operator allows a cluster that lets anyone in.
    pub insecure: bool,
    /// Whether the credentials are the newest of their timeline.
    pub are_newest: bool,
    /// Whether the old cluster demanded credentials, whatever the restored ones say.
    pub were_required: bool,
}

pub struct ChosenCredentials {
    pub tokens: Option<Arc<Tokens>>,
    /// Lines of `name: value` for the report.
    pub facts: Vec<String>,
    pub warnings: Vec<&'static str>,
}

impl CredentialChoice<'_> {
    /// # Errors
    /// If the new cluster would lack the security or the credentials of the old one, and no flag allows that.
    pub fn open(
        &self,
        header: &BackupHeader,
        saved: Option<&SavedCredentials>,
    ) -> Result<ChosenCredentials, Failure> {
        let wanted = saved.filter(|_| !self.args.without_credentials);
        let tokens =
            wanted.map(|saved| saved.open(self.secrets)).transpose().map_err(Failure::other)?.flatten();
        let were_required = header.omits_credentials() || saved.is_some_and(SavedCredentials::were_required);
        self.check_security(were_required, tokens.as_deref())?;
        let restored = match &tokens {
            Some(tokens) => Some(tokens.to_string()),
            None if self.args.without_credentials => Some("none, as asked".into()),
            None if self.insecure => were_required.then(|| "none, because the cluster is insecure".into()),
            None if saved.is_some() => return Err(Failure::usage(SEALED)),
            None if header.omits_credentials() => return Err(Failure::usage(OMITTED)),
            None => self.secrets.map(|_| "none, because the backup has none: create them again".into()),
        };
        let has_other_secret =
            saved.zip(self.secrets).is_some_and(|(saved, secrets)| !saved.belong_to(secrets.current()));
        let revives = !self.are_newest && tokens.as_ref().is_some_and(|tokens| !tokens.is_empty());
        let warnings =
            has_other_secret.then_some(OTHER_SECRET).into_iter().chain(revives.then_some(REVIVED)).collect();
        let facts = Vec::from_iter(restored.map(|restored| format!("restored credentials: {restored}")));
        Ok(ChosenCredentials { tokens, facts, warnings })
    }

    /// `tokens` are those of the database, unless they are to be left out.
    pub fn open_etcd(
        &self,
        database: &Database,
        tokens: Option<Tokens>,
    ) -> Result<ChosenCredentials, Failure> {
        self.check_security(database.is_auth_enabled, tokens.as_ref())?;
        let restored = tokens.as_ref().map_or("none, as asked".into(), Tokens::to_string);
        let auth = if database.is_auth_enabled { "enabled" } else { "disabled" };
        Ok(ChosenCredentials {
            tokens: tokens.map(Arc::new),
            facts: vec![format!("auth of etcd: {auth}"), format!("restored credentials: {restored}")],
            warnings: Vec::new(),
        })
    }

    fn check_security(&self, were_required: bool, restored: Option<&Tokens>) -> Result<(), Failure> {
        let refusal = match self.mode {
            NodeMode::Native => self.secrets.is_none().then_some(NO_SECRET),
            NodeMode::Etcd => {
                restored.is_none_or(|tokens| !tokens.users().is_auth_enabled()).then_some(NO_AUTH)
            }
        };
        let needs_security = (were_required || self.were_required) && !self.insecure;
        refusal.filter(|_| needs_security).map_or(Ok(()), |refusal| Err(Failure::usage(refusal)))
    }
}
