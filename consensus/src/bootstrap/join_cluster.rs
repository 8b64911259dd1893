//! Asks members of a cluster to let this node join, and before that whether the cluster can do without its data.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_client::{Client, ClusterStatus, ErrorKind, JoinRequest};
use vaultdb_kv::{Backoff, NodeId};

use crate::api::{self, JoinReply};
use crate::bootstrap::error::BootError;
use crate::bootstrap::formation::ask_within;
use crate::bootstrap::options::{BootOptions, STATUS_TIMEOUT};
use crate::transport::etcd_peer::{is_etcd, NO_MIXING};
use crate::transport::hello::{FormAnswer, FormCall, JoinRefusal as Refusal, PeerJoin};
use crate::transport::link::Link;

/// The member may have to wait for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The member asks the voters, and waits until it has applied their commits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// A pause follows each round in which all members refused.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), PAUSE_MAX);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long a conflict may last. A node that lost its disk has one until the leader misses its former process, after 2 s.
const CONFLICT_WAIT_MAX: Duration = Duration::from_secs(5);

pub(super) struct Target {
    /// Addresses of members, for the HTTP port if this node has one, and otherwise for the Raft port.
    pub members: Vec<String>,
    /// The only cluster to join; `None` for any.
    pub cluster_id: Option<String>,
}

/// Retries with back-off until a member lets this node join. Returns the ids of the cluster and of this node.
///
/// # Errors
/// If this node does not support the cluster version, or a running member has its name.
pub(super) async fn join_cluster(
    options: &BootOptions,
    target: &Target,
    request: &JoinRequest,
) -> Result<(String, NodeId), BootError> {
    let link = options.newcomer_link()?;
    let mut backoff = BACKOFF;
    let mut conflict_since = None;
    loop {
        let (asked, earlier_conflict) = (Instant::now(), conflict_since.take());
        for member in &target.members {
            let since = earlier_conflict.unwrap_or(asked);
            // A member with an HTTP port admits nodes only there.
            let joined = if options.addr.has_http_port() {
                target.join_through(&options.client(JOIN_TIMEOUT, None), member, request).await
            } else {
                target.join_as_peer(options, &link, member, request).await
            };
            let reason = match joined {
                Ok(joined) => return Ok(joined),
                Err(Refusal::Temporary(reason)) => reason,
                Err(Refusal::Conflict(reason)) if asked - since < CONFLICT_WAIT_MAX => {
                    conflict_since = Some(since);
                    reason
                }
                Err(Refusal::Conflict(reason) | Refusal::Permanent(reason)) => {
                    return Err(BootError::Failed(format!("cannot join through {member}: {reason}")));
                }
            };
            log::info!("waiting to join through {member}: {reason} (retrying)");
        }
        sleep(backoff.next_pause()).await;
    }
}

/// Returns once a majority of the voters has confirmed a leader. This node is not one of them.
///
/// # Errors
/// What each member answered last, after `wait_max`.
pub(super) async fn wait_for_majority(
    options: &BootOptions,
    target: &Target,
    wait_max: Duration,
) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let mut answers = Vec::new();
        for member in &target.members {
            match target.has_majority(options, member).await {
                Ok(()) => return Ok(()),
                Err(reason) => answers.push(format!("{member}: {reason}")),
            }
        }
        let answers = answers.join("; ");
        if begun.elapsed() >= wait_max {
            return Err(answers);
        }
        log::info!("waiting for a majority before quarantining corrupt data: {answers} (retrying)");
        sleep(PAUSE_MAX).await;
    }
}

impl Target {
    async fn has_majority(&self, options: &BootOptions, member: &str) -> Result<(), String> {
        let link = options.newcomer_link().map_err(|error| error.to_string())?;
        let raft = options.raft_address_of(member).await?;
        match ask_within(CONFIRM_TIMEOUT, &link, &raft, FormCall::ConfirmLeader).await? {
            FormAnswer::Member { cluster, has_leader: true } => self.check(&cluster.cluster_id),
            _ => Err("it has no leader".into()),
        }
    }

    async fn join_through(
        &self,
        client: &Client,
        member: &str,
        request: &JoinRequest,
    ) -> Result<(String, NodeId), Refusal> {
        // Before a cluster registers this node.
        let version = self.ask_cluster(client, member).await.map_err(Refusal::Temporary)?.version;
        if !request.versions.support(version) {
            return Err(Refusal::Permanent(format!(
                "the cluster has version {version}, but this release supports versions {}: start a release that supports \
                 version {version}",
                request.versions
            )));
        }
        let joined = client.join(member, request).await.map_err(|error| match error.kind {
            ErrorKind::Status { status: 409, message, .. } => Refusal::Conflict(message),
            other => Refusal::Temporary(other.to_string()),
        })?;
        // Another node may listen there by now.
        self.check(&joined.cluster_id).map_err(Refusal::Temporary)?;
        Ok((joined.cluster_id, joined.id))
    }

    async fn join_as_peer(
        &self,
        options: &BootOptions,
        link: &Link,
        member: &str,
        request: &JoinRequest,
    ) -> Result<(String, NodeId), Refusal> {
        let request = api::JoinRequest {
            name: request.name.clone(),
            addr: options.addr.clone(),
            instance: request.instance.clone(),
            stays_learner: request.learner,
            versions: Some(request.versions),
        };
        // Only a learner in the data of etcd is told to be one.
        let is_founder = options.form.is_some() || options.learner;
        let call = FormCall::Join(PeerJoin { request, cluster_id: self.cluster_id.clone(), is_founder });
        match ask_within(JOIN_TIMEOUT, link, member, call).await {
            Ok(FormAnswer::Joined(JoinReply { cluster_id, id, .. })) => Ok((cluster_id, id)),
            Ok(FormAnswer::NotJoined(refusal)) => Err(refusal),
            Ok(_) => Err(Refusal::Temporary("it belongs to no cluster yet".into())),
            Err(_) if is_etcd(link, member).await => {
                Err(Refusal::Permanent(format!("it is etcd: {NO_MIXING}")))
            }
            Err(reason) => Err(Refusal::Temporary(reason)),
        }
    }

    /// The cluster of a member, if this node may join it.
    async fn ask_cluster(&self, client: &Client, member: &str) -> Result<ClusterStatus, String> {
        let status = client.with_timeout(STATUS_TIMEOUT).status(member).await;
        let cluster = status.map_err(|e| e.kind.to_string())?.cluster;
        self.check(&cluster.id)?;
        Ok(cluster)
    }

    fn check(&self, found: &str) -> Result<(), String> {
        match &self.cluster_id {
            _ if found.is_empty() => Err("it is starting".into()),
            Some(wanted) if wanted != found => {
                Err(format!("it belongs to cluster \"{found}\", not to \"{wanted}\""))
            }
            _ => Ok(()),
        }
    }
}
