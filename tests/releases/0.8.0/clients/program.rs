//! Uses every public item that release 0.8.0 added to the Rust client. Frozen: if it does not compile or run, fix the client.

use std::error::Error;
use std::time::Duration;

use vaultdb_client::{tls, Cluster, CopyOptions, Copying, Credentials, Options, Revision};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Needs a new secure cluster, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token);
    let db = Cluster::new([address.as_str()], Options { credentials, timeout: TIMEOUT, consistency: None })?;

    let written = db.put("from/a", "1").await?;
    let mut copying: Copying =
        db.copy("from/", "to/", CopyOptions { prefix: true, overwrite: false }).await?;
    db.put("from/b", "2").await?;
    let revision: Revision = copying.revision();
    assert_eq!(revision, written);
    assert_eq!(copying.advance().await?.map(|report| report.keys), Some(1));
    assert_eq!(Copying::revision(&copying), written);
    Ok(())
}
