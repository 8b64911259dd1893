//! Uses every public item that release 0.4.0 added to the Rust client, as strictly as that release allowed: matches are exhaustive,
//! and patterns and literals name all fields. Frozen: if it does not compile or run, fix the client.

use std::error::Error;
use std::fmt::Debug;
use std::str::FromStr;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;
use vaultdb_client::{
    tls, CertifiedToken, Client, ClientCertificate, Cluster, Credentials, DiffLine, Follow, FollowSource,
    Grants, KeyHistory, KeyVersion, Limits, LineKind, Moment, NewToken, Options, PartUsage, Times, Usage,
    UsageAmount, UsageOrder, UsageQuery, UsageSize, UsageTotal, ValueDiff, WithTimes,
};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

macro_rules! implement {
    ([$($bounds:tt)+]: $($kind:ty),+) => {
        const _: () = {
            const fn check<T: $($bounds)+>() {}
            $(check::<$kind>();)+
        };
    };
}

implement!([Debug + Clone + Copy + Eq + Send + Sync]: Times, UsageOrder, UsageSize, UsageAmount, UsageTotal, LineKind);
implement!([Debug + Clone + Eq + Send + Sync]: KeyHistory, KeyVersion, WithTimes<Value>, UsageQuery, Usage, PartUsage, ValueDiff,
    DiffLine);
implement!([Debug + Clone + Send + Sync]: Follow);
implement!([Clone + Default + Serialize]: FollowSource, Times);
implement!([Default]: UsageQuery);
implement!([Serialize + DeserializeOwned]: KeyHistory, KeyVersion, Times, WithTimes<Value>, Usage, UsageSize, UsageAmount,
    UsageTotal, PartUsage);
implement!([Serialize]: ValueDiff, DiffLine, LineKind);
implement!([DeserializeOwned]: CertifiedToken, ClientCertificate);
implement!([FromStr]: UsageOrder);

/// Needs a new secure cluster of one node named `node0`, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token);
    let timeout = Duration::from_secs(30);
    let db = Cluster::new(
        [address.as_str()],
        Options { credentials: credentials.clone(), timeout, consistency: None },
    )?;
    history(&db).await?;
    usage(&db).await?;
    administration(&db).await?;
    following(db.follow()).await?;
    let node = Client::new(Limits::default(), credentials);
    node.download_backup(&address, "/v1/snapshot", false).await?;
    value_diff();
    Ok(())
}

async fn history(db: &Cluster) -> Outcome {
    let first = db.put("new/a", "1").await?;
    let second = db.put("new/a", "2").await?;
    let KeyHistory { versions, next: _, oldest_revision } = db.history("new/a", Some(second), 1).await?;
    let KeyVersion { revision, time_ms, state } = &versions[0];
    assert!(*revision == first && oldest_revision <= first && time_ms.is_some() && state.is_some());
    let times = db.diff("new/", Moment::Revision(first), None).await?.times();
    let WithTimes { answer: (), times: Times { from_ms, to_ms, now_ms: _ } } =
        WithTimes { answer: (), times };
    assert!(from_ms <= to_ms);
    Ok(())
}

async fn usage(db: &Cluster) -> Outcome {
    let sort = match "keys".parse::<UsageOrder>()? {
        order @ UsageOrder::Keys => order,
        other @ (UsageOrder::Bytes | UsageOrder::Writes) => panic!("{}", other.as_str()),
    };
    let window = Duration::from_secs(60);
    let query =
        UsageQuery { prefix: "new".into(), separator: "/".into(), sort, limit: 5, window, exact: true };
    let Usage { revision: _, total, parts, rest, unread, window_ms: _ } = db.usage(&query).await?;
    assert_eq!(rest, UsageAmount { keys: 0, bytes: 0, writes: 0 });
    assert_eq!(unread, UsageSize { keys: 0, bytes: 0 });
    let UsageTotal { amount, exact } = total;
    assert_eq!(parts, [PartUsage { key: "new/".into(), folder: true, amount, exact }]);
    Ok(())
}

async fn administration(db: &Cluster) -> Outcome {
    let lease = db.grant_lease(Duration::from_secs(600)).await?.id;
    assert_eq!(
        db.lease::<Value>(lease).await?["lease"],
        db.leases::<Value>(None).await?["leases"][0]["lease"]
    );
    assert!(db.remove_member::<Value>("nobody").await.is_err());
    assert!(db.promote_member::<Value>("nobody").await.is_err());
    assert!(db.move_leader::<Value>(Some("nobody")).await.is_err());
    let grants = Grants { read: vec!["new/".into()], ..Grants::default() };
    let order = NewToken { name: "certified".into(), grants, ttl: None, ..NewToken::default() };
    let CertifiedToken { created: _, certificate, .. } = db.create_certified_token(&order).await?;
    let ClientCertificate { ca, cert, key } = certificate;
    tls::trust_authority_as(ca.as_bytes(), cert.as_bytes(), key.as_bytes())?;
    Ok(())
}

async fn following(follow: Follow) -> Outcome {
    let source =
        FollowSource { from: Vec::new(), ca: None, cert: None, key: None, user: None, password: None };
    assert!(follow.start::<Value>(&source).await.is_err());
    assert!(follow.promote::<Value>(false).await.is_err());
    let _ = follow.stop::<Value>().await;
    assert_eq!(follow.status::<Value>().await?["phase"], "none");
    Ok(())
}

fn value_diff() {
    let ValueDiff { lines, .. } = ValueDiff::new(None, Some(b"1"), Instant::now());
    let DiffLine { kind, parts, .. } = &lines[0];
    match kind {
        LineKind::Added => assert_eq!(parts.concat(), "1"),
        LineKind::Same | LineKind::Removed | LineKind::Note => panic!("{kind:?}"),
    }
}
