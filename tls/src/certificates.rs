//! What a node shows and trusts on its two ports.
//!
//! On the Raft port, both sides have a certificate of the cluster's own authority. That of the ports for clients may be the
//! operator's.

use std::fmt;
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::client::Resumption;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use vaultdb_client::tls::{pin_of, provider, trust_authority};
use vaultdb_kv::ClusterSecrets;

use crate::authority::Authority;
use crate::error::TlsError;
use crate::expiry::Expiry;
use crate::issued_key::IssuedKey;
use crate::own_key::{OwnCertificate, OwnKey};

/// Cheap to clone.
#[derive(Clone)]
pub struct Certificates(Arc<Parts>);

struct Parts {
    /// Issues the certificates of this node.
    authority: Arc<Authority>,
    /// The authorities of all cluster secrets.
    trusted: Arc<RootCertStore>,
    http_server: Arc<ServerConfig>,
    http_client: Arc<ClientConfig>,
    authority_pem: String,
    authority_pin: [u8; 32],
    own: Option<Arc<OwnKey>>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}

impl Certificates {
    /// `hosts`: all names and IP addresses by which clients and other nodes reach the HTTP port.
    /// `own` replaces the certificate of the HTTP port.
    ///
    /// # Errors
    /// If a host is no valid name, or the files of `own` cannot be used.
    pub fn new(
        secrets: &ClusterSecrets,
        hosts: &[String],
        own: Option<OwnCertificate>,
    ) -> Result<Self, TlsError> {
        let authority = Arc::new(Authority::derive(secrets.current())?);
        let mut trusted = RootCertStore::empty();
        trusted.add(authority.certificate().clone())?;
        let mut cluster_pem = authority.pem();
        for secret in &secrets.all()[1..] {
            let authority = Authority::derive(secret)?;
            trusted.add(authority.certificate().clone())?;
            cluster_pem += &authority.pem();
        }
        let own = own.map(OwnKey::open).transpose()?;
        let (key, authority_pem, authority_pin): (Arc<dyn ResolvesServerCert>, _, _) = match &own {
            Some(own) => {
                let pin = own.current().cert.last().map(pin_of).expect("the chain has an authority")?;
                (own.clone(), own.authority_pem.clone(), pin)
            }
            None => {
                let pin = pin_of(authority.certificate())?;
                (IssuedKey::new(&authority, hosts.to_vec(), &[ServerAuth])?, cluster_pem.clone(), pin)
            }
        };
        // The default includes TLS 1.2, the newest version that .NET has on Windows 10 and Server 2019.
        let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        Ok(Self(Arc::new(Parts {
            authority,
            trusted: Arc::new(trusted),
            http_server: Arc::new(server.with_no_client_auth().with_cert_resolver(key)),
            // Other nodes may have no own certificate.
            http_client: trust_authority((cluster_pem + &authority_pem).as_bytes())?,
            authority_pem,
            authority_pin,
            own,
        })))
    }

    /// For the HTTP port.
    pub fn http_server(&self) -> Arc<ServerConfig> {
        self.0.http_server.clone()
    }

    /// For requests to the HTTP ports of other nodes.
    pub fn http_client(&self) -> Arc<ClientConfig> {
        self.0.http_client.clone()
    }

    /// What clients of the HTTP port have to trust.
    pub fn authority_pem(&self) -> String {
        self.0.authority_pem.clone()
    }

    /// The same as a hash, for join tokens.
    pub fn authority_pin(&self) -> [u8; 32] {
        self.0.authority_pin
    }

    /// Of the operator's certificate that is in use, with those of its issuers. The node renews all others itself.
    pub fn own_expiry(&self) -> Option<Expiry> {
        Expiry::of_chain(&self.0.own.as_ref()?.current().cert)
    }

    /// For accepting and opening connections on the Raft port, as a node that has these names.
    ///
    /// # Errors
    /// If a name is not valid in a certificate.
    pub fn raft(&self, names: Vec<String>) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), TlsError> {
        self.raft_with_key(self.issue(names)?)
    }

    fn issue(&self, names: Vec<String>) -> Result<Arc<IssuedKey>, TlsError> {
        IssuedKey::new(&self.0.authority, names, &[ServerAuth, ClientAuth])
    }

    fn raft_with_key(&self, key: Arc<IssuedKey>) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), TlsError> {
        let trusted = self.0.trusted.clone();
        let verifier = WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider());
        let verifier = verifier.build().expect("there is an authority");
        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
        let mut server = server.with_client_cert_verifier(verifier).with_cert_resolver(key.clone());
        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
        let mut client = client.with_root_certificates(trusted).with_client_cert_resolver(key);
        // A resumed session would outlive the certificate that it began with.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok((Arc::new(server), Arc::new(client)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::io::{duplex, AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[tokio::test]
    async fn certificates_change_while_connections_are_open() {
        let ours = Certificates::new(&ClusterSecrets::parse(&"s".repeat(32)).unwrap(), &[], None).unwrap();
        let key = ours.issue(vec!["node".into()]).unwrap();
        let (server, client) = ours.raft_with_key(key.clone()).unwrap();
        let mut open = Vec::new();
        let mut shown_by_both_ends = async || {
            let (near, far) = duplex(1 << 16);
            let near = TlsConnector::from(client.clone()).connect("node".try_into().unwrap(), near);
            let (near, far) = tokio::try_join!(near, TlsAcceptor::from(server.clone()).accept(far)).unwrap();
            let chains = [near.get_ref().1.peer_certificates(), far.get_ref().1.peer_certificates()];
            let shown = chains.map(|chain| chain.unwrap()[0].clone());
            open.push((near, far));
            shown
        };
        let before = shown_by_both_ends().await;
        assert_eq!(shown_by_both_ends().await, before);
        key.grow_old();
        let after = shown_by_both_ends().await;
        assert!(before[0] != after[0] && before[1] != after[1]);
        for (near, far) in &mut open {
            near.write_u8(7).await.unwrap();
            near.flush().await.unwrap();
            assert_eq!(far.read_u8().await.unwrap(), 7);
        }
    }
}
