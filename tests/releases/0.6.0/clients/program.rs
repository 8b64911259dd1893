//! Uses every public item that release 0.6.0 added to the Rust client, as strictly as that release allowed: matches are exhaustive,
//! and patterns and literals name all fields. Frozen: if it does not compile or run, fix the client.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Serialize;
use vaultdb_client::{
    tls, AuthoredHistory, AuthoredVersion, BusiestCallers, CallerLoad, ChangeLog, ChangedKey, Cluster,
    CopyOptions, CopyReport, Copying, Counted, Credentials, Expiry, Item, Keys, Listing, LockHolder,
    LogEntry, LogPage, Moment, OpReport, Operation, Options, Quota, QuotaChanged, QuotaList, QuotaUsage,
    Quotas, Txn, TxnReport,
};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(30);

macro_rules! implement {
    ([$($bounds:tt)+]: $($kind:ty),+) => {
        const _: () = {
            const fn check<T: $($bounds)+>() {}
            $(check::<$kind>();)+
        };
    };
}

implement!([Debug + Clone + Eq + Send + Sync + Serialize + DeserializeOwned]: AuthoredHistory, AuthoredVersion, ChangedKey,
    CopyReport, Counted, LockHolder, LogEntry, LogPage, OpReport, Quota, QuotaChanged, QuotaList, QuotaUsage, TxnReport);
implement!([Debug + Clone + PartialEq + Send + Sync + Serialize + DeserializeOwned]: BusiestCallers, CallerLoad);
implement!([Debug + Clone + Send + Sync]: CopyOptions, Quotas);
implement!([Debug + Send]: ChangeLog, Copying);
implement!([Copy + Eq]: CopyOptions, Counted, Quota, QuotaChanged);
implement!([Default]: CallerLoad, CopyOptions, CopyReport, Quota, QuotaList);
implement!([Display]: Quota);

/// Needs a new secure cluster, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token);
    let db = Cluster::new([address.as_str()], Options { credentials, timeout: TIMEOUT, consistency: None })?;
    counters(&db).await?;
    copies(&db).await?;
    folders(&db).await?;
    authors(&db).await?;
    locks(&db).await?;
    quotas(db.quotas()).await?;
    callers(&db).await
}

async fn counters(db: &Cluster) -> Outcome {
    let Counted { value, revision: first } = db.incr("counter", 5).await?;
    assert_eq!(value, 5);
    let then = vec![
        Operation::incr("counter", -7),
        Operation::set("other", "1"),
        Operation::get(Keys::one("missing")),
        Operation::delete(Keys::one("missing")),
    ];
    let txn = Txn { when: vec![], then, otherwise: vec![] };
    let TxnReport { succeeded, revision, results } = db.transact(&txn).await?;
    assert_eq!((succeeded, revision), (true, first + 1));
    let expected = [
        OpReport::Incr { value: -2 },
        OpReport::Set {},
        OpReport::Get { items: vec![], count: 0 },
        OpReport::Delete { deleted: 0 },
    ];
    assert_eq!(results, expected);
    assert!(!results.contains(&OpReport::Txn { succeeded: true, results: vec![] }));
    Ok(())
}

async fn copies(db: &Cluster) -> Outcome {
    let written = db.put("from/a", "1").await?;
    let mut copying: Copying = db.copy("from/a", "from/b", CopyOptions::default()).await?;
    assert_eq!(copying.keys(), 1);
    let report = CopyReport { complete: true, keys: 1, leased: 0, revision: written + 1, next: None };
    assert_eq!(copying.advance().await?, Some(report));
    assert_eq!(copying.advance().await?, None);

    let options = CopyOptions { prefix: true, overwrite: true };
    let mut moving: Copying = db.move_keys("from/", "to/", options).await?;
    assert_eq!(moving.advance().await?.map(|report| report.keys), Some(2));
    assert_eq!(db.get("from/a").await?, None);
    Ok(())
}

async fn folders(db: &Cluster) -> Outcome {
    db.put("tree/a", "Needle").await?;
    db.put("tree/b/c", "hay").await?;
    let mut level: Listing = db.list_folder("tree/", "/").await?;
    let items = level.next_page().await?.ok_or("no page")?;
    assert_eq!(Vec::from_iter(items.iter().map(Item::is_folder)), [false, true]);
    let mut found: Listing = db.search("needle", "tree/", true).await?;
    assert_eq!(found.next_page().await?.map(|page| page.len()), Some(1));
    Ok(())
}

async fn authors(db: &Cluster) -> Outcome {
    let written = db.put("authored", "1").await?;
    let AuthoredHistory { versions, next, oldest_revision } =
        db.history_with_authors("authored", None, 10).await?;
    assert!(next.is_none() && oldest_revision <= written);
    let AuthoredVersion { version, author } = versions.into_iter().next().ok_or("no version")?;
    assert_eq!((version.revision, author.as_deref()), (written, Some("admin")));

    let mut log: ChangeLog = db.log("authored").by("admin").since(Moment::Revision(1)).before(written + 1);
    let LogPage { entries, next, compacted_before } = log.next_page().await?.ok_or("no page")?;
    assert!(next.is_none() && compacted_before.is_none());
    let LogEntry { revision, time_ms, author, keys, count } = entries.into_iter().next().ok_or("no entry")?;
    assert_eq!((revision, time_ms, author.as_deref(), count), (written, version.time_ms, Some("admin"), 1));
    assert_eq!(keys, [ChangedKey { key: "authored".into(), deleted: false }]);
    assert_eq!(log.next_page().await?, None);
    Ok(())
}

async fn locks(db: &Cluster) -> Outcome {
    assert_eq!(db.lock_holder("job").await?, None);
    let lock = db.lock("job", "me", Expiry::Ttl(Duration::from_secs(600)), TIMEOUT).await?.ok_or("taken")?;
    let holder = LockHolder { lease: Some(lock.lease), fence: lock.fence, holder: "me".into() };
    assert_eq!(db.lock_holder("job").await?, Some(holder));
    Ok(())
}

async fn quotas(quotas: Quotas) -> Outcome {
    let quota = Quota { bytes_max: Some(1000), keys_max: None };
    assert_eq!(quotas.set("limited/", quota).await?, QuotaChanged { existed: false });
    let usage =
        QuotaUsage { prefix: "limited/".into(), bytes: 0, bytes_max: Some(1000), keys: 0, keys_max: None };
    assert_eq!(quotas.list().await?, QuotaList { quotas: vec![usage] });
    assert_eq!(quotas.remove("limited/").await?, QuotaChanged { existed: true });
    Ok(())
}

/// Callers appear only once a period has been counted, so there may be none yet.
async fn callers(db: &Cluster) -> Outcome {
    let BusiestCallers { callers, missing_nodes } = db.top().await?;
    let _: Vec<String> = missing_nodes;
    for CallerLoad { name, connections, requests_per_s, cost_per_s, delayed_per_s, refused_per_s } in callers
    {
        let _: (String, usize) = (name, connections);
        let _: [f64; 4] = [requests_per_s, cost_per_s, delayed_per_s, refused_per_s];
    }
    Ok(())
}
