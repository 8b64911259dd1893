//! What a node has in addition to its configuration when it runs in etcd's place (ADR 48).
//!
//! Invariant: such a node has no HTTP port and no cluster secret. It listens only at the addresses that are listed here.

use std::path::{Path, PathBuf};

use vaultdb_edge::CertificateRules;
use vaultdb_etcd::Port;
use vaultdb_etcd_data::is_data_directory;
use vaultdb_kv::etcd_member::EtcdMember;
use vaultdb_tls::PeerCertificate;

use crate::failure::Failure;
use crate::security::was_started;

#[derive(Debug, Clone)]
pub struct EtcdMode {
    pub member: EtcdMember,
    /// Where the Raft port listens.
    pub peer_addresses: Vec<String>,
    pub peer_certificate: Option<PeerCertificate>,
    /// For clients and for metrics, each with its address.
    pub ports: Vec<(String, Port)>,
    pub client_certificates: Option<CertificateRules>,
    pub quota_bytes: Option<u64>,
}

/// Where the node keeps its files, within the directory that etcd's flags name.
pub fn own_dir(etcd_dir: &Path) -> PathBuf {
    etcd_dir.join("vaultdb")
}

/// For a node that does not run in etcd's place. Earlier releases have started beside etcd's files, and such a node keeps its own data.
///
/// # Errors
/// If the node would start without the keys that are in the directory.
pub fn refuse_directory_of_etcd(data_dir: &Path) -> Result<(), Failure> {
    let dir = data_dir.display();
    let reason = if was_started(data_dir) {
        return Ok(());
    } else if was_started(&own_dir(data_dir)) {
        format!("\"{dir}\" has the data of another node in vaultdb/: if it ran in etcd's place, start it with `vaultdb etcd`")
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
