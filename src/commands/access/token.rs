//! `vaultdb token`: creates, lists and revokes access tokens.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
use serde_json::json;
use vaultdb_client::{Cluster, CreatedToken, NewToken, Options, TokenInfo};
use vaultdb_kv::access::GrantWords;
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::{unix_ms, Grants};

use crate::commands::access::certificate_files;
use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print, show_duration, to_json, Output};
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate};
use crate::security::admin_credential;

/// Manages the access tokens of a secure cluster.
#[derive(Debug, Parser)]
#[command(arg_required_else_help = false)]
pub struct TokenArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Create a token and print it: it is never shown again
    Create(CreateArgs),
    /// List the names and grants of all tokens
    List {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Revoke a token at once
    Revoke {
        #[arg(value_name = "NAME")]
        name: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Print an admin token that is valid for 24 hours, from the data directory of a node
    Admin {
        #[arg(value_name = "data-dir")]
        data_dir: PathBuf,
    },
    /// Sign in as a user, and print a session, which works like a token until the password is set again
    User {
        #[arg(value_name = "NAME", conflicts_with = "user")]
        name: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

#[derive(Debug, Parser)]
struct CreateArgs {
    /// Unique in the cluster; optional with --join
    #[arg(value_name = "NAME", required_unless_present = "join")]
    name: Option<String>,
    /// Allow reading keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// Allow writing and reading keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// Allow reading all keys
    #[arg(long)]
    read_all: bool,
    /// Allow writing and reading all keys
    #[arg(long)]
    write_all: bool,
    /// A * in a prefix is meant as that character
    #[arg(long)]
    literal: bool,
    /// Allow reading metrics and the cluster view, but no key
    #[arg(long)]
    monitor: bool,
    /// Allow operating the cluster: members, leadership, metrics, events, and backups with all keys
    #[arg(long)]
    operator: bool,
    /// Allow everything, tokens included
    #[arg(long)]
    admin: bool,
    /// Allow new nodes to join: prints the value of --join-token
    #[arg(long, conflicts_with_all = ["read", "write", "read_all", "write_all", "monitor", "operator", "admin"])]
    join: bool,
    /// How long the token is valid, such as 30d [default: unlimited; with --join 24h]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// Take the name of an existing token, with its leases and locks, and with its grants unless others are given
    #[arg(long, requires = "name")]
    replace: bool,
    /// With --replace: how long the old token stays valid; 0s ends it at once [default: 1h]
    #[arg(long, value_name = "DURATION", requires = "replace")]
    overlap: Option<String>,
    /// Also write ca.pem, cert.pem and key.pem into this directory: a client certificate that stands for the token
    #[arg(long, value_name = "DIR", conflicts_with = "join")]
    certificate: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl CreateArgs {
    fn token(&self) -> Result<NewToken, Failure> {
        let Self { read_all, write_all, literal, monitor, operator, admin, join, .. } = *self;
        for (flag, all, prefixes) in
            [("--read", "--read-all", &self.read), ("--write", "--write-all", &self.write)]
        {
            let words = GrantWords { all, literal: "--literal" };
            let checked = prefixes.iter().try_for_each(|prefix| words.check(prefix.as_bytes(), literal));
            checked.map_err(|reason| Failure::usage(format!("flag {flag}: {reason}")))?;
        }
        Ok(NewToken {
            name: self.name.clone().unwrap_or_else(|| format!("join-{}", unix_ms())),
            grants: Grants {
                read: self.read.clone(),
                write: self.write.clone(),
                monitor,
                operator,
                admin,
                join,
            },
            read_all,
            write_all,
            literal,
            ttl: self.ttl.clone(),
            replace: self.replace,
            overlap: self.overlap.clone(),
        })
    }
}

impl TokenArgs {
    pub async fn run(self, env: &[(OsString, OsString)]) -> Result<(), Failure> {
        let connect = |cluster: &ClusterArgs| cluster.check(env, Options::default());
        match self.what {
            What::Create(args) => {
                let token = args.token()?;
                let CreateArgs { certificate, cluster, .. } = args;
                let dir = certificate.as_deref().map(certificate_dir).transpose().map_err(Failure::usage)?;
                let created = match dir {
                    Some(dir) => create_with_certificate(&connect(&cluster)?, &token, &dir).await?,
                    None => connect(&cluster)?.create_token(&token).await?,
                };
                cluster.output.print(created.join_token.as_ref().unwrap_or(&created.token), &created)
            }
            What::List { cluster } => {
                let tokens = connect(&cluster)?.tokens().await?;
                print(match cluster.output {
                    Output::Json => to_json(&json!({ "tokens": tokens })) + "\n",
                    Output::Text => tokens.iter().map(|token| describe(token, unix_ms())).collect(),
                })
            }
            What::Revoke { name, cluster } => {
                check_node_name(&name).map_err(|_| {
                    Failure::usage(format!("\"{}\" is not the name of a token", name.escape_debug()))
                })?;
                connect(&cluster)?.revoke_token(&name).await?;
                cluster.output.print(&format!("{name} is revoked"), &json!({ "revoked": true }))
            }
            What::Admin { data_dir } => {
                print(admin_credential(&locate(&data_dir).map_err(Failure::usage)?)? + "\n")
            }
            What::User { name, cluster } => {
                let token = cluster.session(&name, env).await?;
                cluster.output.print(&token, &json!({ "token": token }))
            }
        }
    }
}

fn certificate_dir(given: &Path) -> Result<PathBuf, String> {
    if is_standard_stream(given) {
        return Err("flag --certificate: three files are written, so give a directory".into());
    }
    locate(given).map_err(|error| format!("flag --certificate: {error}"))
}

/// The key is never sent again, so a token whose files cannot be written is revoked.
async fn create_with_certificate(
    cluster: &Cluster,
    token: &NewToken,
    dir: &Path,
) -> Result<CreatedToken, Failure> {
    certificate_files::check_writable(dir)
        .map_err(|reason| Failure::usage(format!("flag --certificate: {reason}")))?;
    let certified = cluster.create_certified_token(token).await?;
    let Err(reason) = certificate_files::write(dir, &certified.certificate) else {
        return Ok(certified.created);
    };
    // A revocation would also end the old token, which is still in use.
    if token.replace {
        return Err(Failure::Other(format!("{reason}. Replace the token again before the old one ends")));
    }
    Err(Failure::Other(match cluster.revoke_token(&token.name).await {
        Ok(()) => format!("{reason}. The new token was revoked"),
        Err(_) => format!("{reason}. Revoke the token {} before you try again", token.name),
    }))
}

/// A line with name, grants and expiry.
fn describe(token: &TokenInfo, now_ms: u64) -> String {
    let Grants { read, write, monitor, operator, admin, join } = &token.grants;
    let keys = |verb: &str, prefixes: &[String]| {
        let show = |prefix: &String| match prefix.is_empty() {
            true => format!("{verb} all keys"),
            false => format!("{verb} \"{}\"", prefix.escape_debug()),
        };
        Vec::from_iter(prefixes.iter().map(show))
    };
    let roles = [(monitor, "monitor"), (operator, "operator"), (admin, "admin"), (join, "join")];
    let roles = roles.into_iter().filter(|(granted, _)| **granted).map(|(_, role)| role.to_owned());
    let mut grants: Vec<String> =
        keys("read", read).into_iter().chain(keys("write", write)).chain(roles).collect();
    if grants.is_empty() {
        grants.push("no grants".into());
    }
    let expiry = match token.expires_ms.map(|expires_ms| expires_ms.saturating_sub(now_ms) / 1_000) {
        None => "never expires".to_owned(),
        Some(0) => "expired".to_owned(),
        Some(seconds @ 1..3_600) => format!("expires in {} min", seconds.div_ceil(60)),
        Some(seconds) => format!("expires in {} h", seconds / 3_600),
    };
    let overlap = token.overlap_until_ms.map(|until_ms| {
        format!(
            "; the token that it has replaced is valid for {}",
            show_duration(until_ms.saturating_sub(now_ms))
        )
    });
    format!("{}: {}; {expiry}{}\n", token.name, grants.join(", "), overlap.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(args: &[&str]) -> Option<NewToken> {
        CreateArgs::try_parse_from(["create"].iter().chain(args)).ok()?.token().ok()
    }

    #[test]
    fn flags_become_grants() {
        let flags = ["app", "--read-all", "--write", "a/", "--write", "b/", "--operator", "--ttl", "1h"];
        let grants = Grants { write: vec!["a/".into(), "b/".into()], operator: true, ..Grants::default() };
        let ttl = Some("1h".into());
        assert_eq!(
            token(&flags),
            Some(NewToken { name: "app".into(), grants, read_all: true, ttl, ..NewToken::default() })
        );
        assert!(token(&["--join"]).is_some_and(|token| token.grants.join));
        assert_eq!((token(&[]), token(&["a", "--join", "--admin"])), (None, None));
    }

    #[test]
    fn a_line_for_each_token() {
        let token =
            |grants, expires_ms| TokenInfo { name: "t".into(), grants, expires_ms, overlap_until_ms: None };
        let reader = Grants { read: vec!["a/".into()], operator: true, ..Grants::default() };
        assert_eq!(describe(&token(reader, None), 0), "t: read \"a/\", operator; never expires\n");
        let lines = [999, 61_000, 86_400_000].map(|ms| describe(&token(Grants::default(), Some(ms)), 0));
        let expiries = lines.iter().map(|line| line.trim().rsplit_once("; ").expect("an expiry").1);
        assert!(expiries.eq(["expired", "expires in 2 min", "expires in 24 h"]), "{lines:?}");
    }
}
