//! Why there is no certificate.

use std::io;
use std::path::PathBuf;

use vaultdb_kv::BadInput;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    #[error("cannot use a certificate: {0}")]
    Use(#[from] rustls::Error),
    #[error("{}: {reason}", .path.display())]
    File { path: PathBuf, reason: String },
    #[error(transparent)]
    Authority(#[from] BadInput),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}
