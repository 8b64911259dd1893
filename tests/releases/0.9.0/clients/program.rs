//! Uses what the manual of release 0.9.0 added for the Rust client.

use std::error::Error;
use std::time::Duration;

use vaultdb_client::{tls, Cluster, CopyOptions, Credentials, Keys, Operation, Options, Shortfall, Txn};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Needs a new secure cluster, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token);
    let db = Cluster::new([address.as_str()], Options { credentials, timeout: TIMEOUT, consistency: None })?;

    db.put("from/a", "1").await?;
    db.put("from/b", "2").await?;
    assert_eq!(db.first_key("from/").await?.as_deref(), Some(&b"from/a"[..]));
    assert_eq!(db.last_key("from/").await?.as_deref(), Some(&b"from/b"[..]));

    let count = Txn { then: vec![Operation::count(Keys::prefix("from/"))], ..Txn::default() };
    assert!(db.txn(&count).await?.succeeded);

    let mut copying = db.copy("from/", "to/", CopyOptions { prefix: true, overwrite: false }).await?;
    while copying.advance().await?.is_some() {}
    let shortfall: Option<Shortfall> = copying.shortfall();
    assert_eq!(shortfall, None);
    Ok(())
}
