//! A caller on the Raft port that says whatever a test wants.

use std::io;
use std::sync::Arc;

use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use vaultdb_consensus::transport::{Connection, Dial};
use vaultdb_kv::{NodeId, Versions};

use super::Cluster;

const ID: [u8; 8] = [7; 8];
const FORMAT: [u8; 1] = [1];

/// The frame of a request, whose fields are given as a tuple.
fn frame(request: impl Serialize) -> Vec<u8> {
    let body = [&ID[..], &FORMAT, &postcard::to_vec(&request).unwrap()].concat();
    [&u32::try_from(body.len()).unwrap().to_be_bytes()[..], &body].concat()
}

async fn read_frame(connection: &mut Connection) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; connection.read.read_u32().await? as usize];
    connection.read.read_exact(&mut frame).await?;
    Ok(frame)
}

pub struct RoughPeer<'c> {
    pub cluster: &'c Cluster,
    pub dialler: Arc<dyn Dial>,
}

impl RoughPeer<'_> {
    pub async fn dial(&self, node: usize) -> io::Result<Connection> {
        self.dialler.dial(&self.cluster.nodes[node].status().node.addr.raft).await
    }

    pub fn hello(&self, claimed: NodeId, node: usize) -> Vec<u8> {
        self.hello_of(self.cluster.plan.versions.newest, claimed, node)
    }

    pub fn hello_of(&self, cluster_version: u32, claimed: NodeId, node: usize) -> Vec<u8> {
        let status = self.cluster.nodes[node].status();
        let versions = Versions::of_this_build();
        let hello = json!({
            "versions": versions, "cluster_version": cluster_version, "cluster_id": status.cluster_id,
            "from": claimed, "to": status.node.id,
        });
        let body = json!({ "hello": hello }).to_string();
        [&u32::try_from(body.len()).unwrap().to_be_bytes()[..], body.as_bytes()].concat()
    }

    /// Opens a connection with the id of a node.
    pub async fn greet(&self, claimed: NodeId, node: usize) -> io::Result<Connection> {
        let mut connection = self.dial(node).await?;
        connection.write.write_all(&self.hello(claimed, node)).await?;
        connection.write.flush().await?;
        let answer = read_frame(&mut connection).await?;
        assert!(answer.starts_with(b"{\"welcome\""), "{}", String::from_utf8_lossy(&answer));
        Ok(connection)
    }

    /// One request on a connection of its own.
    pub async fn ask(&self, claimed: NodeId, node: usize, request: impl Serialize) -> io::Result<Vec<u8>> {
        ask(&mut self.greet(claimed, node).await?, request).await
    }
}

/// Returns the encoded response.
pub async fn ask(connection: &mut Connection, request: impl Serialize) -> io::Result<Vec<u8>> {
    connection.write.write_all(&frame(request)).await?;
    connection.write.flush().await?;
    let response = read_frame(connection).await?;
    Ok(response[ID.len() + FORMAT.len()..].to_vec())
}
