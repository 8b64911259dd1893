//! What a node has in addition to its configuration when it runs in etcd mode (ADR 48).
//!
//! Invariant: such a node has no cluster secret. It listens only at the addresses that are listed here, and at `VAULTDB_HADDR`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use vaultdb_actors::SessionTtl;
use vaultdb_consensus::bootstrap::facts::EtcdDataDir;
use vaultdb_edge::{CertificateRules, JwtVerifier};
use vaultdb_etcd::{FlagLimits, Port};
use vaultdb_etcd_data::{is_data_directory, Database};
use vaultdb_kv::etcd_member::EtcdMember;
use vaultdb_tls::PeerCertificate;

use crate::etcd_layout::Layout;
use crate::failure::Failure;
use crate::security::was_started;

#[derive(Debug, Clone)]
pub struct EtcdSetup {
    pub member: EtcdMember,
    /// The Raft port listens at these addresses.
    pub peer_addresses: Vec<String>,
    pub peer_certificate: Option<PeerCertificate>,
    /// The ports for clients and for metrics, by their addresses.
    pub ports: BTreeMap<String, Port>,
    /// The HTTP port uses the TLS settings of this port, if it is opened.
    pub http_port: Port,
    pub client_certificates: Option<CertificateRules>,
    pub limits: FlagLimits,
    pub txn_list_max: usize,
    pub tokens: TokenRules,
    /// Each is a flag that decides who gets in, and that the node cannot obey.
    pub unmet_flags: Vec<Failure>,
    pub quota_bytes: Option<u64>,
    pub layout: Layout,
    pub foreign: Option<EtcdDataDir>,
    pub forces_new_cluster: bool,
    /// The lock on this database keeps etcd from starting until the takeover is committed.
    pub locked_database: Arc<Mutex<Option<Database>>>,
}

/// What `--auth-token` asks for.
#[derive(Debug, Clone)]
pub struct TokenRules {
    pub session_ttl: SessionTtl,
    pub jwt: Option<Arc<JwtVerifier>>,
    /// Why no JWT is accepted although the flag asks for that.
    pub concern: Option<String>,
    pub refuses_passwords: bool,
}

impl EtcdSetup {
    /// Makes sure that etcd cannot start in the directory again. If there is a takeover, it must be committed by now.
    ///
    /// # Errors
    /// If etcd could still start in the directory.
    pub fn retire_etcd(&self) -> Result<(), Failure> {
        if !self.layout.is_beside_member {
            self.layout
                .retire_etcd()
                .map_err(|error| Failure::Other(format!("cannot replace member/snap/db: {error}")))?;
        }
        // An open file would keep its space when the operator deletes it.
        self.locked_database.lock().take();
        Ok(())
    }
}

/// Checks the directory of a node that does not run in etcd mode. Earlier releases have started beside etcd's files, and such a node
/// keeps its own data.
///
/// # Errors
/// If the node would start without the keys that are in the directory.
pub fn refuse_directory_of_etcd(data_dir: &Path) -> Result<(), Failure> {
    let dir = data_dir.display();
    let reason = if was_started(data_dir) {
        return Ok(());
    } else if was_started(&Layout::of(data_dir).own_dir()) {
        format!("\"{dir}\" has the data of another node in a subfolder: if it ran in etcd mode, start it with `vaultdb etcd`")
    } else if is_data_directory(data_dir) {
        format!(
            "\"{dir}\" is a data directory of etcd, and this node would start without its keys: run `vaultdb etcd` with \
             etcd's flags in its place, or copy the data with `vaultdb restore {dir} -id NAME NEW-DIR`"
        )
    } else {
        return Ok(());
    };
    Err(Failure::usage(reason))
}
