//! The file with the cluster secret, and how a new node gets it from a member.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_client::tls::trust_pin;
use vaultdb_client::{Client, Credentials, ErrorKind, Limits};
use vaultdb_config::Config;
use vaultdb_kv::{unix_ms, ClusterSecrets, JoinToken};
use vaultdb_storage::write_atomic;

use crate::failure::Failure;

/// In the data directory.
const FILE: &str = "cluster-secret";
/// Wait after all members refused: first and longest.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The configured secret, or the one in the data directory.
pub(super) fn load(config: &Config) -> Result<Option<ClusterSecrets>, Failure> {
    match (&config.cluster_secret_file, config.inmem) {
        (Some(file), _) => match read(file)? {
            None => Err(Failure::usage(format!("the cluster secret file {} does not exist", file.display()))),
            secrets => Ok(secrets),
        },
        (None, true) => Ok(None),
        (None, false) => read(&config.data_dir.join(FILE)),
    }
}

/// `None` if there is no such file.
fn read(path: &Path) -> Result<Option<ClusterSecrets>, Failure> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::usage(format!("cannot read {}: {error}", path.display()))),
        Ok(text) => text,
    };
    let secrets = ClusterSecrets::parse(&text);
    secrets.map(Some).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// Durable when this returns. Without a data directory, nothing is stored.
pub(super) fn store(config: &Config, secrets: &ClusterSecrets) -> Result<(), Failure> {
    if config.inmem || read(&config.data_dir.join(FILE))?.as_ref() == Some(secrets) {
        return Ok(());
    }
    write_atomic(&config.data_dir, FILE, secrets.to_text().as_bytes())
        .map_err(|error| Failure::Other(error.to_string()))
}

/// Retries with back-off until a member gives the secret or refuses the token.
pub(super) async fn fetch(members: &[String], token: &JoinToken) -> Result<ClusterSecrets, Failure> {
    let bearer = token.token.clone();
    let credentials = Credentials {
        tls: Some(trust_pin(token.authority_pin)),
        bearer: Some(Arc::new(move || bearer.clone())),
    };
    let client = Client::new(Limits::default(), credentials);
    let (mut backoff, backoff_max) = BACKOFF;
    loop {
        for member in members {
            match client.cluster_secret(member).await {
                Ok(secrets) => return Ok(secrets),
                Err(error) if matches!(error.kind, ErrorKind::Status { status: 401 | 403, .. }) => {
                    return Err(Failure::Other(format!(
                        "cannot join through {error}; create a new join token with `vaultdb token create --join`"
                    )));
                }
                Err(error) => log::info!("waiting to join through {error} (retrying)"),
            }
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(backoff_max);
    }
}

/// A new one, from the secret of the node with this data directory.
pub fn admin_credential(data_dir: &Path) -> Result<String, Failure> {
    let path = data_dir.join(FILE);
    let missing =
        || Failure::Other(format!("{} does not exist: is this a node of a secure cluster?", path.display()));
    Ok(read(&path)?.ok_or_else(missing)?.admin_credential(unix_ms()))
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::Principal;

    use super::*;

    #[test]
    fn the_configured_secret_replaces_the_stored_one() {
        let root = tempfile::tempdir().expect("temporary directory");
        let file = root.path().join("secret");
        let mut config = Config { data_dir: root.path().into(), ..Config::default() };
        assert_eq!(load(&config), Ok(None));
        assert!(admin_credential(root.path()).is_err());

        let secrets = |c: &str| ClusterSecrets::parse(&c.repeat(32)).expect("valid");
        store(&config, &secrets("a")).expect("stored");
        assert_eq!(load(&config), Ok(Some(secrets("a"))));
        let credential = admin_credential(root.path()).expect("it has a secret");
        assert_eq!(secrets("a").verify_credential(&credential, unix_ms()), Some(Principal::Admin));

        config.cluster_secret_file = Some(file.clone());
        assert!(load(&config).expect_err("missing").to_string().contains("does not exist"));
        fs::write(&file, "short").expect("written");
        assert!(load(&config).expect_err("short").to_string().contains(&file.display().to_string()));
        fs::write(&file, "b".repeat(32)).expect("written");
        assert_eq!(load(&config), Ok(Some(secrets("b"))));
        assert_eq!(load(&Config { inmem: true, cluster_secret_file: None, ..config }), Ok(None));
    }
}
