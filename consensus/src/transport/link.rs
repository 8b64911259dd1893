//! Who is at the other end of a connection between nodes. With certificates, each side proves it; without, each is believed.
//!
//! Invariant: with certificates, nothing is read from a node, and nothing sent to it, before it has shown one of the cluster's.

use std::io;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError};
use tokio::io::{join, split, AsyncRead, AsyncWrite, BufReader, Join};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use vaultdb_kv::NodeId;
use vaultdb_tls::{Certificates, PeerCertificate, Side, TlsError};

use super::tcp::{split_address, Connection};

/// In the certificates of all nodes for the Raft port. No other certificate of the cluster is valid there.
const ANY_NODE: &str = "raft.vaultdb";
/// Of a node without a cluster.
pub const NEW_NODE: &str = "new.vaultdb";
/// rustls reads 4 KiB at a time. This saves system calls.
const READ_BYTES: usize = 32 * 1024;

type Plain = Join<BufReader<Box<dyn AsyncRead + Send + Unpin>>, Box<dyn AsyncWrite + Send + Unpin>>;

/// The name of a member in its certificate.
pub fn member_name(cluster_id: &str, id: NodeId) -> String {
    format!("n{id}.{cluster_id}.vaultdb")
}

/// Secures the connections of one node.
#[derive(Clone)]
pub enum Link {
    Plain,
    Tls(TlsAcceptor, TlsConnector),
    /// With the operator's certificates, which prove that a node is a peer, but not which one.
    OfOperator(PeerCertificate),
}

/// The node at the other end.
pub enum Peer {
    Unproven,
    Certified(CertificateDer<'static>),
    /// Its certificate is from the operator's authority, but etcd would refuse it.
    Unfit(String),
}

impl Link {
    /// `name`: [`member_name`] or [`NEW_NODE`].
    pub fn new(certificates: Option<&Certificates>, name: String) -> Result<Self, TlsError> {
        let Some(certificates) = certificates else { return Ok(Link::Plain) };
        let (server, client) = certificates.raft(vec![name, ANY_NODE.to_owned()])?;
        Ok(Link::Tls(server.into(), client.into()))
    }

    /// Secures a connection that another node has opened.
    pub async fn accept(&self, connection: Connection) -> io::Result<(Connection, Peer)> {
        match self {
            Link::Plain => Ok((connection, Peer::Unproven)),
            Link::Tls(acceptor, _) => secured(acceptor.accept(plain(connection)).await?.into()),
            Link::OfOperator(own) => {
                let side = Side::Calling(connection.ip.ok_or(io::ErrorKind::NotConnected)?);
                let stream = TlsAcceptor::from(own.server.clone()).accept(plain(connection)).await?;
                judged(own, stream.into(), side).await
            }
        }
    }

    /// Secures a connection that this node has opened. The caller checks the name once the other one has answered: a node that was
    /// not meant says why it refuses.
    pub async fn connect(&self, connection: Connection, addr: &str) -> io::Result<(Connection, Peer)> {
        let name = || ServerName::try_from(ANY_NODE).expect("a valid name");
        match self {
            Link::Plain => Ok((connection, Peer::Unproven)),
            Link::Tls(_, connector) => {
                secured(connector.connect(name(), plain(connection)).await.map_err(explained)?.into())
            }
            Link::OfOperator(own) => {
                let (host, _) = split_address(addr).ok_or(io::ErrorKind::InvalidInput)?;
                let stream =
                    TlsConnector::from(own.client.clone()).connect(name(), plain(connection)).await?;
                judged(own, stream.into(), Side::Called(host.into())).await
            }
        }
    }
}

/// Says it in the words of an operator.
fn explained(error: io::Error) -> io::Error {
    let reason = error.get_ref().and_then(|reason| reason.downcast_ref::<rustls::Error>());
    match reason {
        // The authorities of all clusters have the same name, and different keys.
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => io::Error::other("it has another cluster secret"),
        _ => error,
    }
}

/// Whether [`Link::accept`] failed because the caller trusts an authority with the name of this one, and another key.
pub fn is_other_secret(error: &io::Error) -> bool {
    let reason = error.get_ref().and_then(|reason| reason.downcast_ref());
    matches!(reason, Some(rustls::Error::AlertReceived(AlertDescription::DecryptError)))
}

fn plain(Connection { read, write, .. }: Connection) -> Plain {
    join(BufReader::with_capacity(READ_BYTES, read), write)
}

fn secured(stream: TlsStream<Plain>) -> io::Result<(Connection, Peer)> {
    let chain = stream.get_ref().1.peer_certificates();
    let certificate = chain.and_then(|chain| chain.first().cloned());
    let peer = Peer::Certified(certificate.ok_or_else(|| io::Error::other("no certificate"))?);
    let (read, write) = split(stream);
    Ok((Connection { read: Box::new(read), write: Box::new(write), ip: None }, peer))
}

async fn judged(
    own: &PeerCertificate,
    stream: TlsStream<Plain>,
    side: Side,
) -> io::Result<(Connection, Peer)> {
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let peer = own.check(chain, side).await.map_or_else(Peer::Unfit, |()| Peer::Unproven);
    secured(stream).map(|(connection, _)| (connection, peer))
}

impl Peer {
    /// # Errors
    /// If etcd would refuse its certificate.
    pub fn check_fit(&self) -> io::Result<()> {
        match self {
            Peer::Unfit(flaw) => Err(io::Error::other(flaw.clone())),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// If its certificate does not have the name.
    pub fn check(&self, name: &str) -> io::Result<()> {
        let Peer::Certified(certificate) = self else { return Ok(()) };
        let certificate = ParsedCertificate::try_from(certificate).map_err(io::Error::other)?;
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        verify_server_name(&certificate, &name).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::io::duplex;
    use vaultdb_kv::ClusterSecrets;

    use super::*;

    fn certificates(secrets: &str) -> Certificates {
        Certificates::new(&ClusterSecrets::parse(secrets).unwrap(), &[], None).unwrap()
    }

    fn link(secrets: &str, name: &str) -> Link {
        Link::new(Some(&certificates(secrets)), name.to_owned()).unwrap()
    }

    /// Both ends of a connection, and whom each sees.
    async fn connect(from: &Link, to: &Link) -> io::Result<[(Connection, Peer); 2]> {
        let [near, far] = <[_; 2]>::from(duplex(1 << 16)).map(|stream| {
            let (read, write) = split(stream);
            Connection { read: Box::new(read), write: Box::new(write), ip: None }
        });
        let (near, far) = tokio::try_join!(from.connect(near, ""), to.accept(far))?;
        Ok([near, far])
    }

    #[tokio::test]
    async fn each_end_proves_its_own_name_only() {
        let link = link(&"s".repeat(32), &member_name("c", 1));
        for (_, peer) in connect(&link, &link).await.unwrap() {
            peer.check(&member_name("c", 1)).unwrap();
            assert!(peer.check(&member_name("c", 11)).is_err());
        }
    }

    #[tokio::test]
    async fn another_cluster_secret_is_named() {
        let [one, other] = ["a", "b"].map(|letter| link(&letter.repeat(32), NEW_NODE));
        let refused = connect(&one, &other).await.err().unwrap().to_string();
        assert_eq!(refused, "it has another cluster secret");
    }

    /// In three steps: all nodes know the new secret, all use it, the old one is dropped.
    #[tokio::test]
    async fn secrets_are_replaced_node_by_node() {
        let (old, new) = ("o".repeat(32), "n".repeat(32));
        let steps = [old.clone(), format!("{old}\n{new}"), format!("{new}\n{old}"), new];
        let links = steps.map(|secrets| link(&secrets, NEW_NODE));
        for (i, one) in links.iter().enumerate() {
            for (j, other) in links.iter().enumerate() {
                let connected = connect(one, other).await;
                assert_eq!(connected.is_ok(), i.abs_diff(j) <= 1, "steps {i} and {j}");
            }
        }
    }
}
