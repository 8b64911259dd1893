//! Asks members of a cluster to let this node join, and before that whether the cluster can do without its data.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_client::{Client, ClusterStatus, ErrorKind, JoinRequest, Method};
use vaultdb_kv::{Backoff, NodeId};

use crate::api::{self, JoinReply};
use crate::bootstrap::error::BootError;
use crate::bootstrap::formation::ask_within;
use crate::bootstrap::options::BootOptions;
use crate::transport::etcd_peer::{is_etcd, NO_MIXING};
use crate::transport::hello::{FormAnswer, FormCall, JoinRefusal as Refusal, PeerJoin};
use crate::transport::link::Link;

/// The member may have to wait for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The status comes from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// A member answers `/readyz` within two seconds.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// Its check that says whether there is a majority.
const READ_CHECK: &str = "linearizable_read";
/// A pause follows each round in which all members refused.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), PAUSE_MAX);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long a conflict may last. A node that lost its disk has one until the leader misses its former process, after 2 s.
const CONFLICT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Where members are asked.
pub(super) enum Port {
    Http(Box<Client>),
    Raft(Link, Duration),
}

impl Port {
    pub(super) fn of(options: &BootOptions, timeout: Duration) -> Result<Self, BootError> {
        Ok(match options.addr.has_http_port() {
            true => Port::Http(options.client(timeout, None).into()),
            false => Port::Raft(options.newcomer_link()?, timeout),
        })
    }
}

pub(super) struct Target {
    /// Addresses of members, for their [`Port`].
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
    let port = Port::of(options, JOIN_TIMEOUT)?;
    let mut backoff = BACKOFF;
    let mut conflict_since = None;
    loop {
        let (asked, earlier_conflict) = (Instant::now(), conflict_since.take());
        for member in &target.members {
            let since = earlier_conflict.unwrap_or(asked);
            let joined = match &port {
                Port::Http(client) => target.join_through(client, member, request).await,
                Port::Raft(link, limit) => {
                    target.join_as_peer(options, (link, *limit), member, request).await
                }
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

/// Returns once a member has completed a linearizable read. It takes a majority of the voters, and this node is not one of them.
///
/// # Errors
/// What each member answered last, after `wait_max`.
pub(super) async fn wait_for_majority(
    port: &Port,
    target: &Target,
    wait_max: Duration,
) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let mut answers = Vec::new();
        for member in &target.members {
            match target.has_majority(port, member).await {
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
    async fn has_majority(&self, port: &Port, member: &str) -> Result<(), String> {
        let client = match port {
            Port::Http(client) => client,
            Port::Raft(link, limit) => {
                return match ask_within(*limit, link, member, FormCall::ConfirmLeader).await? {
                    FormAnswer::Member { cluster, has_leader: true } => self.check(&cluster.cluster_id),
                    _ => Err("it has no leader".into()),
                };
            }
        };
        self.ask_cluster(client, member).await?;
        let answer = client.send(member, Method::GET, "/readyz?verbose", Vec::new()).await;
        let answer = answer.map_err(|e| e.kind.to_string())?;
        // Other checks may fail for reasons of that member alone.
        let checks = String::from_utf8_lossy(&answer.body);
        match checks.lines().find(|line| line.contains(READ_CHECK)) {
            Some(check) if check.starts_with("[+]") => Ok(()),
            Some(check) => Err(check.to_owned()),
            None => Err(format!("status {} without the check {READ_CHECK}", answer.status)),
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
        (link, limit): (&Link, Duration),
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
        match ask_within(limit, link, member, call).await {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use vaultdb_client::{Credentials, Limits};

    use super::*;

    const STATUS: &str = r#"{"node":{"name":"b","id":2,"haddr":"h:1","raddr":"r:1","uptime_ms":1},
        "cluster":{"id":"c","version":1}}"#;

    /// A member that is not ready.
    async fn member(checks: &'static str) -> Target {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    stream.read_line(&mut head).await.unwrap();
                }
                let (status, body) = match head.starts_with("GET /status ") {
                    true => (200, STATUS),
                    false => (503, checks),
                };
                let answer = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        Target { members: vec![address], cluster_id: Some("c".into()) }
    }

    /// A member may not be ready for other reasons.
    #[tokio::test]
    async fn a_linearizable_read_proves_a_majority() {
        let client = Port::Http(Client::new(Limits::default(), Credentials::default()).into());
        let learner = member("[+]linearizable_read ok\n[-]voter the node is not a voter yet\n").await;
        wait_for_majority(&client, &learner, Duration::ZERO).await.unwrap();
        let alone = member("[+]components ok\n[-]linearizable_read no leader\n").await;
        let refused = wait_for_majority(&client, &alone, Duration::ZERO).await.unwrap_err();
        assert!(refused.ends_with("[-]linearizable_read no leader"), "{refused}");
    }
}
