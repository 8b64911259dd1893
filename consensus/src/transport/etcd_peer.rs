//! Recognizes a member of etcd at the address of a peer, so that the operator learns why the two do not form a cluster.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::tcp::{Connection, Dial, Tcp};
use super::tls::link::Link;

pub const NO_MIXING: &str =
    "etcd and VaultDB cannot be members of one cluster, so stop all members of etcd and replace them \
                             together (docs/replace-etcd.md)";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: u64 = 4 * 1024;

pub async fn is_etcd(link: &Link, raft_addr: &str) -> bool {
    let version = timeout(ANSWER_TIMEOUT, ask_version(link, raft_addr)).await;
    version.is_ok_and(|answer| answer.is_ok_and(|text| text.contains("\"etcdserver\"")))
}

async fn ask_version(link: &Link, raft_addr: &str) -> io::Result<String> {
    let (Connection { read, mut write }, _) = link.connect(Tcp::default().dial(raft_addr).await?).await?;
    write.write_all(b"GET /version HTTP/1.0\r\n\r\n").await?;
    write.flush().await?;
    let mut answer = Vec::new();
    // What has arrived counts, however the connection ends.
    let _ = read.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
