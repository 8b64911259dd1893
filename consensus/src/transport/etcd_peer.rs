//! Recognizes a member of etcd at the address of a peer, so that the operator learns why the two do not form a cluster.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::link::Link;
use super::tcp::{Connection, Dial, Tcp};

pub const NO_MIXING: &str =
    "etcd and VaultDB cannot be members of one cluster, so stop all members of etcd and replace them \
                             together (docs/etcd/etcd-mode.md)";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: u64 = 4 * 1024;

pub async fn is_etcd(link: &Link, raft_addr: &str) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, tells_version_of_etcd(link, raft_addr)).await, Ok(Ok(true)))
}

async fn tells_version_of_etcd(link: &Link, raft_addr: &str) -> io::Result<bool> {
    let (Connection { read, mut write, .. }, _) =
        link.connect(Tcp::default().dial(raft_addr).await?, raft_addr).await?;
    write.write_all(b"GET /version HTTP/1.0\r\n\r\n").await?;
    write.flush().await?;
    let (mut read, mut answer) = (read.take(ANSWER_BYTES_MAX), Vec::new());
    // etcd often closes the connection only seconds after its answer.
    while read.read_buf(&mut answer).await? > 0 {
        if String::from_utf8_lossy(&answer).contains("\"etcdserver\"") {
            return Ok(true);
        }
    }
    Ok(false)
}
