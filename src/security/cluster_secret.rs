//! The file with the cluster secret, and how a new node gets it from a member.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_client::tls::trust_pin;
use vaultdb_client::{Client, Credentials, ErrorKind, Limits};
use vaultdb_config::Config;
use vaultdb_kv::limits::CLUSTER_SECRET_BYTES_MIN;
use vaultdb_kv::{text, unix_ms, Backoff, ClusterSecrets, JoinToken};

use crate::failure::Failure;
use crate::input_file::read_bytes;
use crate::security::stored_secret::{self, FILE};

/// A pause follows each round in which all members refused.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Returns the secrets of the configured file, or else of the one in the data directory. `is_member`: the node was started before.
pub(super) fn load(config: &Config, is_member: bool) -> Result<Option<ClusterSecrets>, Failure> {
    let own = config.data_dir.join(FILE);
    let stored = match read_stored(&config.data_dir) {
        _ if config.inmem => None,
        // A person deletes the file to turn security off, or to get the secret of another cluster.
        _ if !own.exists() && (config.insecure || config.join_token.is_some() || !is_member) => None,
        // The configured file is about to replace it.
        Err(_) if config.cluster_secret_file.is_some() => None,
        stored => stored?,
    };
    let (path, text) = match (&config.cluster_secret_file, &stored) {
        (Some(file), _) => (file, read(file)?.ok_or_else(|| missing_file(file))?),
        (None, Some(stored)) => (&own, stored.clone()),
        (None, None) => return Ok(None),
    };
    // In any other directory, a person has put the file.
    let in_use = stored.filter(|_| is_member || config.join_token.is_some());
    let secrets = ClusterSecrets::from_file(&text, in_use.as_deref().unwrap_or_default());
    secrets.map(Some).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// People also give the secret itself in place of its file.
fn missing_file(file: &Path) -> Failure {
    let name = file.to_string_lossy();
    let is_base64 = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b));
    let may_be_secret =
        is_base64 && name.len() >= CLUSTER_SECRET_BYTES_MIN && (name.ends_with('=') || !name.contains('/'));
    Failure::usage(match may_be_secret {
        true => "the cluster secret file does not exist, and its name looks like a secret: give a file that contains it".into(),
        false => format!(
            "the cluster secret file {name} does not exist: copy it from another node, or create one for a new cluster \
             with `(umask 077; openssl rand -base64 32 > FILE)`"
        ),
    })
}

/// Reads the file in the data directory, or the node's copy of it if it is damaged.
fn read_stored(data_dir: &Path) -> Result<Option<String>, Failure> {
    stored_secret::copy_if_damaged(data_dir).map_or_else(|| read(&data_dir.join(FILE)), |copy| Ok(Some(copy)))
}

/// `None` if there is no such file.
fn read(path: &Path) -> Result<Option<String>, Failure> {
    let failed = |reason: String| Failure::usage(format!("cannot read {}: {reason}", path.display()));
    match read_bytes(path) {
        // UTF-8 stays as it is: a byte order mark may be part of a secret that is in use.
        Ok(bytes) => String::from_utf8(bytes)
            .or_else(|other| text::decode(other.as_bytes()))
            .map(Some)
            .map_err(|error| failed(error.to_string())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Durable when this returns. Without a data directory, nothing is stored.
pub(super) fn store(config: &Config, secrets: &ClusterSecrets) -> Result<(), Failure> {
    if config.inmem {
        return Ok(());
    }
    stored_secret::write(&config.data_dir, secrets).map_err(Failure::other)
}

/// Retries with back-off until a member gives the secret or refuses the token.
pub(super) async fn fetch(members: &[String], token: &JoinToken) -> Result<ClusterSecrets, Failure> {
    let bearer = token.token.clone();
    let credentials = Credentials {
        tls: Some(trust_pin(token.authority_pin)),
        bearer: Some(Arc::new(move || bearer.clone())),
    };
    let client = Client::new(Limits::default(), credentials);
    let mut backoff = BACKOFF;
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
        sleep(backoff.next_pause()).await;
    }
}

/// A new one, from the secret of the node with this data directory.
pub fn admin_credential(data_dir: &Path) -> Result<String, Failure> {
    let path = data_dir.join(FILE);
    let missing =
        || Failure::Other(format!("{} does not exist: is this a node of a secure cluster?", path.display()));
    let text = read_stored(data_dir)?.ok_or_else(missing)?;
    let secrets = ClusterSecrets::from_file(&text, &text);
    Ok(secrets
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?
        .admin_credential(unix_ms()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use vaultdb_kv::{ClusterSecret, Principal};

    use super::*;

    const COMMENT: &str = "# The secret of our cluster, do not share\n";

    fn random() -> ClusterSecrets {
        ClusterSecret::random().expect("random numbers").into()
    }

    #[test]
    fn the_configured_secret_replaces_the_stored_one() {
        let root = tempfile::tempdir().expect("temporary directory");
        let file = root.path().join("secret");
        let mut config = Config { data_dir: root.path().into(), ..Config::default() };
        assert_eq!(load(&config, false), Ok(None));
        assert!(admin_credential(root.path()).is_err());

        let (old, new) = (random(), random());
        store(&config, &old).expect("stored");
        let credential = admin_credential(root.path()).expect("it has a secret");
        assert_eq!(old.verify_credential(&credential, unix_ms()), Some(Principal::Admin));
        assert_eq!(load(&config, true), Ok(Some(old)));

        config.cluster_secret_file = Some(file.clone());
        assert!(load(&config, true).expect_err("missing").to_string().contains("does not exist"));
        fs::write(&file, "short").expect("written");
        assert!(load(&config, true).expect_err("short").to_string().contains(&file.display().to_string()));
        fs::write(&file, COMMENT.to_owned() + &new.to_text()).expect("written");
        assert_eq!(load(&config, true), Ok(Some(new)));
        assert_eq!(load(&Config { inmem: true, cluster_secret_file: None, ..config }, false), Ok(None));
    }

    #[test]
    fn a_file_from_windows_has_the_same_secret() {
        let root = tempfile::tempdir().expect("temporary directory");
        let file = root.path().join("secret");
        let config = Config {
            data_dir: root.path().into(),
            cluster_secret_file: Some(file.clone()),
            ..Config::default()
        };
        let secrets = random();
        let text = format!("\u{feff}{COMMENT}{}", secrets.to_text()).replace('\n', "\r\n");
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            fs::write(&file, bytes).expect("written");
            assert_eq!(load(&config, false), Ok(Some(secrets.clone())));
        }
    }

    #[test]
    fn a_secret_in_place_of_its_file_is_not_shown() {
        let refusal = |name: &str| missing_file(Path::new(name)).to_string();
        for secret in ["q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=", "9f1c07be5a3d48e2b6c0d7a41e58f923"] {
            assert!(!refusal(secret).contains(secret), "{secret}");
        }
        assert!(refusal("/var/lib/vaultdb/secrets/of/the/cluster").contains("/var/lib/vaultdb"));
    }

    #[test]
    fn a_comment_in_the_data_directory_is_a_secret_only_if_the_node_has_run() {
        let root = tempfile::tempdir().expect("temporary directory");
        let config = Config { data_dir: root.path().into(), ..Config::default() };
        let secrets = random();
        let text = COMMENT.to_owned() + &secrets.to_text();
        fs::write(root.path().join(FILE), &text).expect("written");
        assert_eq!(load(&config, false), Ok(Some(secrets)));
        assert_eq!(load(&config, true), Ok(ClusterSecrets::parse(&text).ok()));
    }
}
