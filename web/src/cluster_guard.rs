//! Refuses a request that is meant for another cluster, so that a client never fails over to one.
//!
//! A client takes part by sending `Vault-Cluster`: the id of its cluster, or `any` until it knows that.

use std::sync::Arc;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use actix_web::HttpRequest;
use vaultdb_actors::{leases, standing, SplitBrainStatus, WorkerHandle, SECOND_CLUSTER};

use crate::problem::{Code, Problem};
use crate::route::{Flag, Route};

const VAULT_CLUSTER: HeaderName = HeaderName::from_static("vault-cluster");
const VAULT_REPLACES: HeaderName = HeaderName::from_static("vault-replaces");
const ANY: &str = "any";

pub(crate) struct ClusterGuard {
    meant: Option<HeaderValue>,
    /// `None` until the node belongs to a cluster.
    standing: Option<Arc<SplitBrainStatus>>,
}

impl ClusterGuard {
    /// `None` for a request without the header, unless its client may go on from a revision later, and so must know whose that is.
    pub(crate) fn of(http: &HttpRequest, route: Route, node: &WorkerHandle) -> Option<Self> {
        let meant = http.headers().get(VAULT_CLUSTER).cloned();
        let is_needed = meant.is_some() || route.has(Flag::Resumable);
        is_needed.then(|| Self { meant, standing: standing(node) })
    }

    /// # Errors
    /// 421 `wrong_cluster`, or 503 `starting` while that is unknown. Neither names a cluster: the caller may have no token.
    pub(crate) fn check(&self) -> Result<(), Problem> {
        let Some(meant) = &self.meant else { return Ok(()) };
        match &self.standing {
            Some(standing) if standing.is_second() => Err(Problem::new(Code::WrongCluster, SECOND_CLUSTER)),
            _ if meant == ANY => Ok(()),
            Some(standing) if *meant == standing.cluster_id => Ok(()),
            Some(_) => Err(Problem::new(
                Code::WrongCluster,
                "this node belongs to another cluster than the one that the client has used so far",
            )),
            None => Err(Problem::new(Code::Starting, "the node belongs to no cluster yet")),
        }
    }

    /// A second cluster does not name itself, so that no client takes it for its own.
    pub(crate) fn name_cluster(&self, headers: &mut HeaderMap) {
        let Some(standing) = self.standing.as_ref().filter(|standing| !standing.is_second()) else { return };
        for (name, id) in
            [(VAULT_CLUSTER, Some(&standing.cluster_id)), (VAULT_REPLACES, standing.replaces.as_ref())]
        {
            if let Some(id) = id.and_then(|id| HeaderValue::from_str(id).ok()) {
                headers.insert(name, id);
            }
        }
    }
}

/// Tells a holder that its lease has ended, if the cluster that granted it has withdrawn. After a mere refusal, the holder would
/// go on until the end of its TTL, beside a holder in the first cluster.
pub(crate) fn refuse_withdrawn_lease(
    node: &WorkerHandle,
    http: &HttpRequest,
    route: Route,
    raw_id: &str,
) -> Result<(), Problem> {
    if route != Route::KeepAlive {
        return Ok(());
    }
    let Some(own) = standing(node).filter(|standing| standing.has_withdrawn()) else { return Ok(()) };
    // Clients of etcd may choose the id of a lease, so both clusters can have the same one.
    let is_meant =
        http.headers().get(VAULT_CLUSTER).is_none_or(|meant| meant == ANY || *meant == own.cluster_id);
    if is_meant && raw_id.parse().is_ok_and(|id| leases::find_stale(node, id).is_some()) {
        return Err(Problem::new(
            Code::LeaseNotFound,
            format!("the lease has ended, because {SECOND_CLUSTER}"),
        ));
    }
    Ok(())
}
