//! What clients need for the nodes of secure clusters. It is kept by port, so that tests work with and without TLS.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use rustls::ClientConfig;
use vaultdb_kv::{unix_ms, ClusterSecrets};
use vaultdb_tls::Certificates;

pub const CLUSTER_SECRET: &str = "0123456789abcdef0123456789abcdef";

static PORTS: RwLock<BTreeMap<u16, Access>> = RwLock::new(BTreeMap::new());

#[derive(Clone)]
pub struct Access {
    pub tls: Arc<ClientConfig>,
    /// It is sent with each request, unless it is empty.
    pub token: String,
}

impl Access {
    /// Of an admin of the cluster with [`CLUSTER_SECRET`].
    pub fn admin() -> Self {
        Self::admin_of(CLUSTER_SECRET)
    }

    /// Of an admin of the cluster whose secret is the first of these lines.
    pub fn admin_of(secrets: &str) -> Self {
        let secrets = ClusterSecrets::parse(secrets).expect("a secret");
        let certificates = Certificates::new(&secrets, &[], None).expect("certificates");
        Self { tls: certificates.http_client(), token: secrets.admin_credential(unix_ms()) }
    }
}

pub fn of_port(port: u16) -> Option<Access> {
    PORTS.read().expect("no panic").get(&port).cloned()
}

/// From now on, clients of this port use TLS and sign in.
pub fn set(port: u16, access: Access) {
    PORTS.write().expect("no panic").insert(port, access);
}
