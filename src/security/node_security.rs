//! The secrets and certificates with which a node of a secure cluster proves its identity and verifies others.

use std::fs;
use std::sync::{Arc, OnceLock};

use vaultdb_client::Credentials;
use vaultdb_config::{jwt_issuers, Config};
use vaultdb_edge::{CertificateRules, JwtVerifier};
use vaultdb_kv::{unix_ms, ClusterSecrets, NodeId};
use vaultdb_storage::write_atomic;
use vaultdb_tls::{Certificates, ClientTrust};
use vaultdb_web::WebSecurity;

use crate::disk_wait::until_space;
use crate::failure::Failure;
use crate::security::mode::{is_member, keep_secrets, Mode};
use crate::security::own_certificate::own_certificate;

/// Clients verify nodes by this file in the data directory. Each secure start writes it.
const AUTHORITY_FILE: &str = "ca.pem";
/// Commands on the same machine reach the node by these names.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Clone)]
pub struct Security {
    pub cluster_secrets: Arc<ClusterSecrets>,
    pub certificates: Certificates,
    pub client_certificates: CertificateRules,
    pub jwt: Option<Arc<JwtVerifier>>,
    /// Whether this node has just created the cluster secret.
    pub has_new_secret: bool,
    /// The id is unknown until the node has joined or created its cluster.
    node_id: Arc<OnceLock<NodeId>>,
}

impl Security {
    /// Returns `None` for a plain node. A node that joins waits until a member responds.
    ///
    /// This writes nothing. A node prints its first steps only with a new secret, so a start that fails here must not store one.
    pub async fn load(mode: Mode, config: &Config) -> Result<Option<Self>, Failure> {
        let jwt = jwt_verifier(config)?;
        let has_new_secret = mode == Mode::Create;
        let Some(secrets) = mode.find_secrets(config).await? else { return Ok(None) };
        let certificates =
            Certificates::new(&secrets, &hosts(config), own_certificate(config)).map_err(Failure::usage)?;
        let trust = ClientTrust::open(&secrets, config.tls_client_ca.as_deref()).map_err(Failure::usage)?;
        let client_certificates = CertificateRules::optional(trust, config.client_cert_grants);
        let cluster_secrets = Arc::new(secrets);
        Ok(Some(Self {
            cluster_secrets,
            certificates,
            client_certificates,
            jwt,
            has_new_secret,
            node_id: Arc::default(),
        }))
    }

    /// Writes the secrets and the authority to the data directory, or records there that the node is plain.
    pub async fn save(security: Option<&Self>, config: &Config) -> Result<(), Failure> {
        let Some(security) = security else {
            keep_secrets(config, None)?;
            if let Some(data_dir) = config.disk_dir() {
                // Commands on this machine would use TLS. Usually there is no such file.
                let _ = fs::remove_file(data_dir.join(AUTHORITY_FILE));
            }
            return Ok(());
        };
        until_space(|| keep_secrets(config, Some(&security.cluster_secrets))).await?;
        if let Some(data_dir) = config.disk_dir() {
            let authority = security.certificates.authority_pem();
            let write = || write_atomic(&data_dir, AUTHORITY_FILE, authority.as_bytes());
            until_space(write).await.map_err(Failure::other)?;
        }
        Ok(())
    }

    /// Returns the credentials for requests to other members.
    pub fn credentials(&self) -> Credentials {
        let Self { cluster_secrets, node_id, .. } = self.clone();
        let bearer = move || cluster_secrets.node_credential(node_id.get().copied(), unix_ms());
        Credentials { tls: Some(self.certificates.http_client()), bearer: Some(Arc::new(bearer)) }
    }

    /// Records the id that the node has got in its cluster.
    pub fn set_node_id(&self, id: NodeId) {
        // A node has one id for as long as its process runs.
        let _ = self.node_id.set(id);
    }

    pub fn web(&self) -> WebSecurity {
        WebSecurity {
            cluster_secrets: self.cluster_secrets.clone(),
            authority_pin: self.certificates.authority_pin(),
            authority_pem: self.certificates.authority_pem(),
        }
    }
}

fn jwt_verifier(config: &Config) -> Result<Option<Arc<JwtVerifier>>, Failure> {
    let issuers = jwt_issuers(config);
    if issuers.is_empty() {
        return Ok(None);
    }
    let opened = JwtVerifier::open(&issuers, is_member(config));
    opened.map(Some).map_err(|reason| Failure::usage(format!("the keys for JWTs: {reason}")))
}

/// Returns the names by which others reach the HTTP and etcd ports, without brackets around IPv6 addresses.
fn hosts(config: &Config) -> Vec<String> {
    let own = [&config.advertise_haddr, &config.haddr].into_iter();
    let own = own.chain(&config.advertise_etcd_addr).chain(&config.etcd_addr);
    let own = own.map(|address| address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host));
    let hosts = own.chain(config.allowed_hosts.iter().map(String::as_str)).chain(LOCAL_HOSTS);
    hosts.map(|host| host.trim_matches(['[', ']']).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_have_every_own_name() {
        let config = Config {
            haddr: "[fd00::1]:11000".into(),
            advertise_haddr: "node0.example.org:80".into(),
            allowed_hosts: vec!["db.example.org".into(), "[fd00::2]".into()],
            ..Config::default()
        };
        let own = ["node0.example.org", "fd00::1", "db.example.org", "fd00::2"];
        assert_eq!(hosts(&config), [&own[..], &["localhost", "127.0.0.1", "::1"]].concat());
    }
}
