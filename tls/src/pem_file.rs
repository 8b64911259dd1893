//! Files with certificates and keys that the operator provides, and may replace while the node runs.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use vaultdb_kv::text;

use crate::error::TlsError;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Starts a thread that calls `check` for as long as `owner` is in use.
pub fn check_regularly<T: Send + Sync + 'static>(owner: &Arc<T>, check: fn(&T)) -> Result<(), TlsError> {
    let weak = Arc::downgrade(owner);
    let run = move || loop {
        thread::sleep(CHECK_INTERVAL);
        match weak.upgrade() {
            Some(owner) => check(&owner),
            None => return,
        }
    };
    thread::Builder::new().name("certificates".into()).spawn(run).map(drop).map_err(TlsError::Thread)
}

pub fn failed(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::File { path: path.to_owned(), reason: reason.to_string() }
}

pub fn read(path: &Path) -> Result<String, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|e| failed(path, e))?;
    text::pem(&bytes).map_err(|e| failed(path, e))
}

pub fn certificates(path: &Path, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() => Err(failed(path, "it has no certificate in PEM")),
        found => found.map_err(|e| failed(path, e)),
    }
}
