//! Uses every public item that release 0.7.0 added to the Rust client, as strictly as that release allowed: patterns and literals
//! name all fields. Frozen: if it does not compile or run, fix the client.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::fs;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Serialize;
use vaultdb_client::{tls, Cluster, Counted, Credentials, Options, SlowRequest, SlowRequests, StageTime};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(30);
const TTL: Duration = Duration::from_secs(600);

macro_rules! implement {
    ([$($bounds:tt)+]: $($kind:ty),+) => {
        const _: () = {
            const fn check<T: $($bounds)+>() {}
            $(check::<$kind>();)+
        };
    };
}

implement!([Debug + Clone + Eq + Send + Sync + Serialize + DeserializeOwned]: SlowRequest, SlowRequests, StageTime);
implement!([Default]: SlowRequests);
implement!([Display]: SlowRequest);

/// Needs a new secure cluster, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials { tls: Some(tls::trust_authority(&authority)?), bearer: None };
    let options = Options { credentials, timeout: TIMEOUT, consistency: None };
    let anonymous = Cluster::new([address.as_str()], options)?;
    let token_file = tempfile::NamedTempFile::new()?;
    fs::write(&token_file, token)?;
    let db: Cluster = anonymous.clone().with_token_file(token_file.path());
    counters(&db).await?;
    passwords(&db, anonymous).await?;
    slow_requests(&db).await
}

async fn counters(db: &Cluster) -> Outcome {
    let Counted { value, revision: _ } = db.incr_expiring("counter", 5, TTL).await?;
    assert_eq!(value, 5);
    let lease = db.get("counter").await?.ok_or("no counter")?.lease;
    assert!(lease.is_some());
    assert_eq!(db.incr_expiring(b"counter", -7i64, TTL).await?.value, -2);
    assert_eq!(db.get("counter").await?.ok_or("no counter")?.lease, lease);
    Ok(())
}

async fn passwords(db: &Cluster, anonymous: Cluster) -> Outcome {
    db.users().add("ada", Some("first")).await?;
    db.users().grant_role("ada", "root").await?;
    let file = tempfile::NamedTempFile::new()?;
    let fixed: Cluster = anonymous.clone().with_password("ada", "first");
    let renewed: Cluster = anonymous.with_password_file("ada", "first", file.path().to_path_buf());
    assert_eq!(fixed.incr("visits", 1).await?.value, 1);
    assert_eq!(renewed.incr("visits", 1).await?.value, 2);

    // A new password ends both sessions.
    db.users().set_password("ada", Some("second")).await?;
    fs::write(&file, "second\n")?;
    assert_eq!(renewed.incr("visits", 1).await?.value, 3);
    assert!(fixed.incr("visits", 1).await.is_err());
    Ok(())
}

async fn slow_requests(db: &Cluster) -> Outcome {
    let SlowRequests { requests, missing_nodes } = db.slow_requests().await?;
    let _: (Vec<SlowRequest>, Vec<String>) = (requests, missing_nodes);
    let request = SlowRequest {
        node: String::from("node0"),
        time_ms: 1u64,
        caller: String::from("admin"),
        operation: String::from("PUT /v1/kv/{key}"),
        keys: String::new(),
        status: Some(200u16),
        received_bytes: 4u64,
        sent_bytes: 15u64,
        took_ms: 412u64,
        stages: vec![StageTime { stage: String::from("fsync"), ms: 405u64 }],
    };
    assert!(request.to_string().contains("fsync"));
    Ok(())
}
