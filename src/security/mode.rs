//! Decides whether a node runs with encryption and tokens.

use std::path::Path;

use vaultdb_config::{public_address, Config};
use vaultdb_consensus::wal_dir;
use vaultdb_kv::{ClusterSecret, ClusterSecrets, JoinToken};

use crate::failure::Failure;
use crate::security::cluster_secret::{fetch, load, store};
use crate::security::stored_secret;

#[derive(Debug, PartialEq, Eq)]
pub enum Mode {
    Plain,
    /// The node is secure, with a secret that it has or was given.
    Known(ClusterSecrets),
    /// The node is secure, with the secret of the cluster that this token is for.
    Join(JoinToken),
    /// The node is secure. It creates a cluster, and a new secret for it.
    Create,
}

impl Mode {
    /// Decides the mode of a node. This stores nothing.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the node must not start like this.
    pub fn of(config: &Config) -> Result<Self, Failure> {
        let is_member = is_member(config);
        let mode = decide(config, load(config, is_member)?, is_member)?;
        for (flag, is_set) in [
            ("--tls-client-ca", config.tls_client_ca.is_some()),
            ("--jwt-keys", config.jwt_keys.is_some()),
            ("--jwt-other-issuer", !config.jwt_other_issuers.is_empty()),
        ] {
            if is_set && mode == Mode::Plain {
                return Err(Failure::usage(format!(
                    "{flag} needs a secure cluster, and this node would let anyone in without TLS: also give it \
                     --cluster-secret-file, with a secret from `(umask 077; openssl rand -base64 32 > FILE)`"
                )));
            }
        }
        Ok(mode)
    }

    /// Returns the cluster secrets, or `None` for a plain node. A node that joins waits until a member responds. This leaves the data
    /// directory alone, so the caller must store the result.
    ///
    /// # Errors
    /// If the secret cannot be created or fetched.
    pub async fn find_secrets(self, config: &Config) -> Result<Option<ClusterSecrets>, Failure> {
        Ok(Some(match self {
            Mode::Plain => return Ok(None),
            Mode::Known(secrets) => secrets,
            Mode::Join(token) => fetch(&config.join, &token).await?,
            Mode::Create => {
                let secret = ClusterSecret::random();
                secret.map_err(|error| Failure::Other(format!("no random numbers: {error}")))?.into()
            }
        }))
    }
}

/// Returns whether this node has run before, and kept its data.
pub(super) fn is_member(config: &Config) -> bool {
    !config.inmem && was_started(&config.data_dir)
}

/// Returns whether a node has run on this data directory.
pub fn was_started(data_dir: &Path) -> bool {
    // The first start creates the log, and a rebuild of corrupt data moves it.
    [wal_dir(data_dir), data_dir.join("quarantined")].iter().any(|path| path.exists())
}

/// Stores the secrets in the data directory, or that the node is plain.
///
/// # Errors
/// If the secrets cannot be stored.
pub fn keep_secrets(config: &Config, secrets: Option<&ClusterSecrets>) -> Result<(), Failure> {
    match secrets {
        Some(secrets) => return store(config, secrets),
        None if config.inmem => {}
        None => stored_secret::forget(&config.data_dir),
    }
    Ok(())
}

/// `is_member` says whether the node was started before.
fn decide(config: &Config, secrets: Option<ClusterSecrets>, is_member: bool) -> Result<Mode, Failure> {
    let refuse = |reason: &str| Err(Failure::usage(reason));
    let joins = !config.join.is_empty() || config.bootstrap_expect > 1;
    match (secrets, &config.join_token, public_address(config)) {
        (Some(_), _, _) if config.insecure => refuse(
            "this node belongs to a secure cluster: start it without --insecure, or see docs/operate/security.md, \
             \"Turn security off\"",
        ),
        (Some(secrets), _, _) => Ok(Mode::Known(secrets)),
        // The node would create a cluster of its own.
        (None, Some(_), _) if config.join.is_empty() => {
            refuse("a join token needs -join with the HTTP address of a member")
        }
        (None, Some(token), _) => Ok(Mode::Join(token.clone())),
        (None, None, None) => Ok(Mode::Plain),
        (None, None, Some(_)) if config.insecure => Ok(Mode::Plain),
        (None, None, Some(address)) if is_member => refuse(&format!(
            "other machines can connect to this node ({address}), and its cluster has no security: \
             start it with --insecure, or see docs/operate/security.md, \"Secure an existing cluster\""
        )),
        (None, None, Some(address)) if joins => refuse(&format!(
            "other machines can connect to this node ({address}): give it --join-token (from \
             `vaultdb token create --join`) or --cluster-secret-file, or start all nodes with --insecure \
             on a network that you trust"
        )),
        (None, None, Some(_)) => Ok(Mode::Create),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn public() -> Config {
        Config { raddr: "10.0.0.1:12000".into(), ..Config::default() }
    }

    fn joining(config: Config) -> Config {
        Config { join: vec!["10.0.0.2:11000".into()], ..config }
    }

    fn token() -> JoinToken {
        JoinToken { authority_pin: [7; 32], token: "vdb_x".into() }
    }

    fn secrets() -> ClusterSecrets {
        ClusterSecrets::parse(&"s".repeat(32)).expect("valid")
    }

    #[test]
    fn only_local_or_insecure_nodes_are_plain() {
        let forming = Config { bootstrap_expect: 3, ..public() };
        let insecure = Config { insecure: true, ..public() };
        for is_member in [false, true] {
            for config in
                [&Config::default(), &joining(Config::default()), &insecure, &joining(insecure.clone())]
            {
                assert_eq!(decide(config, None, is_member), Ok(Mode::Plain), "{config:?}");
            }
        }
        assert_eq!(decide(&public(), None, false), Ok(Mode::Create));
        for (config, is_member) in [(&public(), true), (&joining(public()), false), (&forming, false)] {
            let refused = decide(config, None, is_member).expect_err("not secure").to_string();
            assert!(refused.contains("--insecure") && refused.contains("10.0.0.1:12000"), "{refused}");
        }
    }

    /// This also holds on loopback. A node that has joined needs no token any more.
    #[test]
    fn a_secret_or_a_join_token_makes_a_node_secure() {
        for config in [Config::default(), public()] {
            let with_token = Config { join_token: Some(token()), ..joining(config.clone()) };
            assert_eq!(decide(&with_token, None, false), Ok(Mode::Join(token())));
            for config in [&config, &with_token] {
                assert_eq!(decide(config, Some(secrets()), true), Ok(Mode::Known(secrets())));
            }
            let alone = Config { join: Vec::new(), ..with_token };
            assert!(decide(&alone, None, false).is_err());
            assert!(decide(&Config { insecure: true, ..config }, Some(secrets()), true).is_err());
        }
    }
}
