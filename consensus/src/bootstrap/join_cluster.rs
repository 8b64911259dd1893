//! Asks a member to admit this node.

use std::time::Duration;

use vaultdb_client::{ErrorKind, JoinRequest};
use vaultdb_kv::NodeId;

use super::discovery::ask;
use super::options::{BootOptions, STATUS_TIMEOUT};
use crate::api;
use crate::identity::Newcomer;
use crate::options::NodeMode;
use crate::transport::hello::{FormAnswer, FormCall, JoinRefusal as Refusal, PeerJoin};
use crate::transport::link::Link;

/// The member may have to wait for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Join<'a> {
    pub options: &'a BootOptions,
    pub me: &'a Newcomer,
    pub cluster_id: &'a str,
    pub member: &'a str,
}

impl Join<'_> {
    /// Returns the id of this node. A member with an HTTP port admits nodes only there.
    pub async fn ask(&self, link: &Link) -> Result<NodeId, Refusal> {
        match self.options.node.mode {
            NodeMode::Native => self.over_http().await,
            NodeMode::Etcd => self.over_raft(link).await,
        }
    }

    async fn over_http(&self) -> Result<NodeId, Refusal> {
        let Newcomer { name, instance, addr, versions, .. } = self.me.clone();
        let client = self.options.client(JOIN_TIMEOUT, None);
        let status = client.with_timeout(STATUS_TIMEOUT).status(self.member).await;
        let cluster = status.map_err(|error| Refusal::Temporary(error.kind.to_string()))?.cluster;
        self.check_cluster(&cluster.id)?;
        let version = cluster.version;
        if !versions.support(version) {
            return Err(Refusal::Permanent(format!(
                "the cluster has version {version}, but this release supports versions {versions}: start a release that \
                 supports version {version}"
            )));
        }
        let learner = self.options.learner;
        let request = JoinRequest {
            name,
            addr: addr.raft,
            http_addr: addr.http,
            instance: Some(instance),
            learner,
            versions,
        };
        let joined = client.join(self.member, &request).await.map_err(|error| match error.kind {
            ErrorKind::Status { status: 409, message, .. } => Refusal::Conflict(message),
            other => Refusal::Temporary(other.to_string()),
        })?;
        // Another node may listen there by now.
        self.check_cluster(&joined.cluster_id).map(|()| joined.id)
    }

    async fn over_raft(&self, link: &Link) -> Result<NodeId, Refusal> {
        let Newcomer { name, instance, addr, versions, .. } = self.me.clone();
        // The cluster knows whether the member was added as a learner.
        let request = api::JoinRequest {
            name,
            addr,
            instance: Some(instance),
            stays_learner: false,
            versions: Some(versions),
        };
        let join = PeerJoin { request, cluster_id: Some(self.cluster_id.to_owned()), is_founder: false };
        match ask(JOIN_TIMEOUT, link, self.member, FormCall::Join(join)).await.map_err(Refusal::Temporary)? {
            FormAnswer::Joined(reply) => Ok(reply.id),
            FormAnswer::NotJoined(refusal) => Err(refusal),
            _ => Err(Refusal::Temporary("it belongs to no cluster yet".into())),
        }
    }

    fn check_cluster(&self, found: &str) -> Result<(), Refusal> {
        match found {
            _ if found == self.cluster_id => Ok(()),
            "" => Err(Refusal::Temporary("it is starting".into())),
            _ => Err(Refusal::Temporary(format!(
                "it belongs to cluster \"{found}\", not to \"{}\"",
                self.cluster_id
            ))),
        }
    }
}
