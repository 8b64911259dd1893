//! Who the holder of a client certificate is in this cluster (ADR 31).

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::{unix_ms, ClientCertGrants, Principal};
use vaultdb_tls::{ClientCertificate, ClientTrust, Holder, Restrictions, Unusable};

use crate::denied::Denied;

/// A client is asked to connect again this long before its certificate expires, so that no request has to fail.
const RENEWAL_LEAD_MS: u64 = 60_000;

/// Which client certificates count on this node, and for what.
#[derive(Debug, Clone)]
pub struct CertificateRules {
    pub trust: Arc<ClientTrust>,
    /// What those of the operator's authorities may do.
    pub grants: ClientCertGrants,
    pub role: CertificateRole,
    /// They apply if a certificate is required.
    pub restrictions: Restrictions,
}

impl CertificateRules {
    pub fn optional(trust: Arc<ClientTrust>, grants: ClientCertGrants) -> Self {
        Self { trust, grants, role: CertificateRole::Optional, restrictions: Restrictions::default() }
    }

    pub fn are_required(&self) -> bool {
        self.role != CertificateRole::Optional
    }
}

/// It is the same on all ports with TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateRole {
    /// A client may sign in with a certificate.
    Optional,
    /// A client needs one to connect, but does not sign in with it.
    Admit,
    /// A client needs one to connect, and may sign in with it.
    AdmitAndIdentify,
}

/// The certificate of a connection.
pub struct ShownCertificate {
    certificate: ClientCertificate,
    grants: ClientCertGrants,
    /// Whether a request has depended on it.
    is_used: Cell<bool>,
}

impl ShownCertificate {
    pub(crate) fn new(certificate: ClientCertificate, rules: &CertificateRules) -> Self {
        Self { certificate, grants: rules.grants, is_used: Cell::new(false) }
    }

    /// # Errors
    /// Why the certificate counts for nothing at this moment.
    pub(crate) fn verify(&self) -> Result<(), Unusable> {
        self.is_used.set(true);
        self.certificate.holder(unix_ms()).map(drop)
    }

    /// Whether the client needs another certificate, now or soon. It can show one only on a new connection.
    pub fn needs_renewal(&self) -> bool {
        self.is_used.get() && self.certificate.holder(unix_ms() + RENEWAL_LEAD_MS).is_err()
    }

    pub(crate) async fn look_up(
        &self,
        worker: &WorkerHandle,
        check: TokenCheck,
        deadline: Instant,
    ) -> Result<Principal, Denied> {
        self.is_used.set(true);
        match self.certificate.holder(unix_ms()).map_err(refused)? {
            Holder::Token(hash) => {
                let found = tokens::authenticate_hash(worker, &hash, check, deadline).await;
                found.map_err(Denied::Unchecked)?.ok_or_else(|| {
                    refused(
                        "belongs to a token that was revoked or has expired: get a new one from \
                         `vaultdb token create NAME --certificate DIR`",
                    )
                })
            }
            Holder::Name(name) if self.grants != ClientCertGrants::User => Ok(Principal::Certificate(name, self.grants)),
            Holder::Name(name) if worker.mode().is_etcd() => {
                // As in etcd, a name of no user may see the members and their status.
                let found = tokens::authenticate_name(worker, &name, check, deadline).await;
                let user = found.map_err(Denied::Unchecked)?.filter(|found| matches!(found, Principal::User(_)));
                Ok(user.unwrap_or(Principal::Certificate(name, ClientCertGrants::User)))
            }
            Holder::Name(name) if name.is_empty() => Err(refused(
                "has no common name: issue it with the name of a user, or start the nodes with --client-cert-grants all",
            )),
            Holder::Name(name) => {
                let found = tokens::authenticate_name(worker, &name, check, deadline).await;
                found.map_err(Denied::Unchecked)?.ok_or_else(|| {
                    refused(format_args!(
                        "is for {name:?}, who is not a user: add a user or a token of that name, or start the nodes with \
                         --client-cert-grants all"
                    ))
                })
            }
        }
    }

    /// The common name, if an authority of the operator vouches for it.
    pub(crate) fn name(&self) -> Option<Arc<str>> {
        let Ok(Holder::Name(name)) = self.certificate.holder(unix_ms()) else { return None };
        Some(name)
    }
}

fn refused(reason: impl std::fmt::Display) -> Denied {
    Denied::Certificate(format!("the client certificate {reason}"))
}
