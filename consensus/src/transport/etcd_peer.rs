//! Recognizes a member of etcd at the address of a peer, for a rehearsal, or to say why the two do not form a cluster.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use vaultdb_tls::{PeerCertificate, Side};

use super::link::Link;
use super::tcp::{Connection, Dial, Tcp};

pub const NO_MIXING: &str =
    "etcd and VaultDB cannot be members of one cluster, so stop all members of etcd and replace them \
                             together (docs/etcd/etcd-mode.md)";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: u64 = 4 * 1024;

pub async fn is_etcd(link: &Link, raft_addr: &str) -> bool {
    let ask = async {
        let (connection, _) = link.connect(Tcp::default().dial(raft_addr).await?, raft_addr).await?;
        ask_version(connection).await
    };
    matches!(timeout(ANSWER_TIMEOUT, ask).await, Ok(Ok(_)))
}

/// Calls a running etcd as this node will call the node in its place, and returns its version. The caller limits the time.
///
/// # Errors
/// If no etcd responds, or if one of the two nodes would refuse the certificate of the other.
pub async fn rehearse_call(certificate: Option<&PeerCertificate>, raft_addr: &str) -> io::Result<String> {
    // For a node that listens on all addresses, the dialler returns the source address of the connection.
    let dialler = Tcp { listen_ip: Some(Ipv4Addr::UNSPECIFIED.into()) };
    let (connection, own_ip) = dialler.dial_with_own_ip(raft_addr).await?;
    if let Some((certificate, own_ip)) = certificate.zip(own_ip) {
        let refused = |reason| {
            io::Error::other(format!("this member calls from {own_ip}, and its certificate {reason}"))
        };
        certificate.check_own(Side::Calling(own_ip)).await.map_err(refused)?;
    }
    let link = certificate.cloned().map_or(Link::Plain, Link::OfOperator);
    let (connection, peer) = link.connect(connection, raft_addr).await?;
    peer.check_fit()?;
    ask_version(connection).await
}

async fn ask_version(Connection { read, mut write, .. }: Connection) -> io::Result<String> {
    write.write_all(b"GET /version HTTP/1.0\r\n\r\n").await?;
    write.flush().await?;
    let mut read = read.take(ANSWER_BYTES_MAX);
    let mut response = Vec::new();
    // etcd often closes the connection only seconds after its response.
    while read.read_buf(&mut response).await? > 0 {
        if let Some(version) = find_version(&String::from_utf8_lossy(&response)) {
            return Ok(version.to_owned());
        }
    }
    Err(io::Error::other("it does not respond as a peer of etcd"))
}

fn find_version(response: &str) -> Option<&str> {
    let (_, rest) = response.split_once(r#""etcdserver":""#)?;
    rest.split_once('"').map(|(version, _)| version)
}
