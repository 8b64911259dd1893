//! Uses every public item of the Rust client of release 0.3.0, as strictly as that release allowed: matches are exhaustive, and
//! patterns and literals name all fields. Frozen: if it does not compile or run, fix the client.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{pem::PemObject, CertificateDer};
use serde::de::DeserializeOwned;
use serde::Serialize;
use vaultdb_client::{
    decode_field, tls, BadInput, Bearer, Client, ClientError, Cluster, ClusterStatus, Compacted, Compare,
    Condition, Consistency, CreatedToken, Credentials, Deleted, DeletedKeys, Diff, DiffPage, Download, Entry,
    ErrorKind, Event, Expiry, Grants, Item, JoinRequest, JoinResponse, KeyDiff, Keys, Lease, LeaseId,
    LeasedWrite, Limits, Listing, Lock, Method, Moment, NewToken, NodeStatus, OpResult, Operation, Options,
    PartError, Relation, RequestError, Response, Revision, Revisions, Status, TokenInfo, Txn, TxnResponse,
    Undo, UndoPart, UndoReport, Versioned, Watch, WatchOptions, WriteError,
};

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

implement!([Debug + Clone + Copy + Eq + Send + Sync]: Limits, Condition, Moment, Revisions, UndoPart, Compacted, Expiry, Lease,
    LeasedWrite, Lock, Deleted, DeletedKeys, Relation, Consistency, LeaseId);
implement!([Debug + Clone + Eq + Send + Sync]: Response, KeyDiff, DiffPage, UndoReport, PartError, Item, Versioned, Entry, Status,
    NodeStatus, ClusterStatus, JoinRequest, JoinResponse, NewToken, TokenInfo, Txn, Keys, Compare, Operation, TxnResponse,
    OpResult, Event, Grants);
implement!([Debug + Clone + Send + Sync]: Client, Cluster, Credentials, Options, WatchOptions);
implement!([Debug + Send]: Download, Diff, Undo, Listing, Watch);
implement!([Error + Clone + Eq + Send + Sync]: WriteError, RequestError, ClientError, ErrorKind, BadInput);
implement!([Default]: Limits, Credentials, Options, RequestError, UndoReport, Txn, WatchOptions, Consistency, Grants);
implement!([Serialize + DeserializeOwned]: KeyDiff, DiffPage, Revisions, UndoReport, UndoPart, PartError, Compacted, Item,
    Versioned, Entry, LeasedWrite, Deleted, CreatedToken, TokenInfo, Txn, Compare, Operation, TxnResponse, OpResult,
    DeletedKeys, Event, Relation, Consistency, Grants, LeaseId);
implement!([Serialize]: JoinRequest, NewToken);
implement!([DeserializeOwned]: Lease, Lock, Status, NodeStatus, ClusterStatus, JoinResponse);
implement!([Display + FromStr]: Moment, Consistency, LeaseId);
implement!([Ord + Hash]: LeaseId);
implement!([Copy]: WatchOptions);
implement!([From<vaultdb_kv::Versioned>]: Versioned);

/// Needs a new secure cluster of one node, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token.clone());
    let options = Options { credentials, timeout: TIMEOUT, consistency: Some(Consistency::Linearizable) };
    let db = Cluster::new([address.as_str()], options)?;
    keys(&db).await?;
    transactions(&db).await?;
    leases(&db).await?;
    tokens(&db).await?;
    one_node(&address, &authority, token).await?;
    history(&db).await?;
    errors(&db).await;
    values()
}

async fn keys(db: &Cluster) -> Outcome {
    let first: Revision = db.put("k/a", "1").await?;
    let mut watch: Watch = db.watch("k/", WatchOptions { since: Some(first), before: true }).await?;
    let mut of_key = db.watch_key(b"k/b", WatchOptions::default()).await?;
    let second = db.put_if("k/a", vec![b'2'], Condition::Revision(first)).await?;
    let [Event { key, revision, time_ms, after, before }] = &watch.next().await?[..] else {
        panic!("one event")
    };
    assert_eq!((&key[..], *revision, watch.revision(), *time_ms > 0), (&b"k/a"[..], second, second, true));
    assert_eq!((after, before), (&db.get("k/a").await?, &db.at(first).get("k/a").await?));
    let Versioned { value, revision, created, version, lease } =
        db.at(None).get("k/a").await?.ok_or("missing")?;
    assert_eq!((&value[..], revision, created, version, lease), (&b"2"[..], second, first, 2u64, None));

    let third = db.put_all(&[("k/b", "3"), ("k/c", "4")]).await?;
    assert_eq!(of_key.next().await?[0].revision, third);
    let mut listing: Listing = db.list("k/").await?;
    assert_eq!((listing.revision(), listing.next_page().await?.map(|page| page.len())), (third, Some(3)));
    let item = Item { key: "k/c".into(), value: None, revision: third, lease: None };
    assert_eq!(db.list_keys("k/c").await?.next_page().await?, Some(vec![item]));

    assert_eq!(db.delete("k/a").await?, Deleted { deleted: true, revision: third + 1 });
    assert!(db.delete_if("k/b", Condition::Always).await?.deleted);
    assert_eq!(db.delete_prefix("k/").await?, DeletedKeys { deleted: 1, revision: third + 3 });
    Ok(())
}

async fn transactions(db: &Cluster) -> Outcome {
    let (written, lease) = (db.put("t/a", "1").await?, db.grant_lease(TTL).await?.id);
    let a = || Keys::one("t/a");
    let when = vec![
        Compare::revision(a(), written),
        Compare::created(a(), 0).is(Relation::Greater),
        Compare::version(a(), 1),
        Compare::value(a(), "1"),
        Compare::lease(a(), None),
        Compare::exists(Keys::prefix("t/"), true),
    ];
    let then = vec![
        Operation::get(a()),
        Operation::delete(a()),
        Operation::set("t/b", "2"),
        Operation::set_leased("t/c", "3", lease),
    ];
    let TxnResponse { succeeded, revision, results } = db.txn(&Txn { when, then, otherwise: vec![] }).await?;
    assert_eq!((succeeded, revision, results.len()), (true, written + 1, 4));
    for result in results {
        match result {
            OpResult::Get { items, count } => {
                let Entry { key, found } = &items[0];
                assert_eq!((&key[..], found.revision, count), (&b"t/a"[..], written, 1u64));
            }
            OpResult::Delete { deleted } => assert_eq!(deleted, 1u64),
            OpResult::Txn { succeeded, results } => panic!("not asked for: {succeeded} {results:?}"),
            OpResult::Set {} => {}
        }
    }
    Ok(())
}

async fn leases(db: &Cluster) -> Outcome {
    let Lease { id, ttl_ms } = db.grant_lease(TTL).await?;
    assert_eq!((ttl_ms, db.keep_alive(id).await?), (600_000u64, Some(Lease { id, ttl_ms })));
    let LeasedWrite { revision, lease } =
        db.put_leased("l", "1", Expiry::Lease(id), Condition::Absent).await?;
    assert_eq!(
        db.lock("job", "me", Expiry::Lease(id), TIMEOUT).await?,
        Some(Lock { lease, fence: revision + 1 })
    );
    assert_eq!(db.lock("job", "you", Expiry::Ttl(TTL), Duration::ZERO).await?, None);
    db.unlock("job", id).await?;
    db.revoke_lease(id).await?;
    assert_eq!((db.keep_alive(id).await?, db.get("l").await?), (None, None));
    Ok(())
}

async fn tokens(db: &Cluster) -> Outcome {
    let grants = Grants {
        read: vec!["a".into()],
        write: vec![],
        monitor: false,
        operator: true,
        admin: false,
        join: false,
    };
    assert!(grants.allow(&vaultdb_kv::Need::Operator));
    let new = NewToken { name: "app".into(), grants: grants.clone(), ttl: None, ..NewToken::default() };
    let CreatedToken { token, join_token } = db.create_token(&new).await?;
    assert_eq!((token.starts_with("vdb_"), join_token), (true, None::<String>));
    assert_eq!(db.tokens().await?, [TokenInfo { name: "app".into(), grants, expires_ms: None }]);
    db.revoke_token("app").await?;
    assert_eq!(db.status::<Status>().await?.node.id, Some(1));
    Ok(())
}

async fn one_node(address: &str, authority: &[u8], token: String) -> Outcome {
    let pin: [u8; 32] = tls::pin_of(&CertificateDer::from_pem_slice(authority)?)?;
    let _: Arc<rustls::crypto::CryptoProvider> = tls::provider();
    let authorization = format!("Bearer {token}");
    let bearer: Bearer = Arc::new(move || token.clone());
    let limits =
        Limits { connect_timeout: TIMEOUT, timeout: TIMEOUT, idle_timeout: TIMEOUT, body_bytes_max: 1 << 20 };
    let client = Client::new(limits, Credentials { tls: Some(tls::trust_pin(pin)), bearer: Some(bearer) });
    let client = client.with_timeout(TIMEOUT);

    let Status { node, cluster: ClusterStatus { id: cluster, version } } = client.status(address).await?;
    let NodeStatus { name, id, haddr, raddr, uptime_ms } = node;
    let _: (u64, u32) = (uptime_ms, version);
    assert_eq!(haddr, address);
    // With the name of a running member.
    let versions = vaultdb_kv::Versions { oldest: 1, newest: version };
    let request =
        JoinRequest { name, addr: raddr, http_addr: haddr, instance: None, learner: false, versions };
    match client.join(address, &request).await {
        Ok(JoinResponse { cluster_id, id: joined }) => assert_eq!((cluster_id, Some(joined)), (cluster, id)),
        Err(refused) => assert!(matches!(refused.kind, ErrorKind::Status { status: 409, .. }), "{refused}"),
    }
    let _: vaultdb_kv::ClusterSecrets = client.cluster_secret(address).await?;
    let grants = Grants { join: true, ..Grants::default() };
    let new = NewToken { name: "nodes".into(), grants, ttl: Some("1h".into()), ..NewToken::default() };
    assert!(client.create_token(address, &new).await?.join_token.is_some());

    let revision =
        client.send(address, Method::PUT, "/v1/kv/n", b"1".to_vec()).await?.etag.ok_or("no ETag")?;
    let read = Response {
        status: 200,
        etag: Some(revision),
        lineage: Some((revision, 1)),
        lease: None,
        body: b"1".to_vec(),
    };
    assert_eq!(client.send(address, Method::GET, "/v1/kv/n", Vec::new()).await?, read);
    assert_eq!(client.get(address, "/v1/kv/n").await?, b"1");
    let mut download: Download = client.download(address, "/v1/kv/n").await?;
    assert_eq!((download.next_piece().await?, download.next_piece().await?), (Some("1".into()), None));

    let other = Client::new(
        limits,
        Credentials { tls: Some(tls::trust_other_system(authority, None)?), bearer: None },
    );
    assert_eq!(
        other.post_as(Some(&authorization), address, "/key", br#"{"n":"2"}"#.to_vec()).await?.status,
        200
    );
    Ok(())
}

async fn history(db: &Cluster) -> Outcome {
    let (old, new) = (db.put("h", "1").await?, db.put("h", "2").await?);
    let mut diff: Diff = db.diff("h", Moment::Revision(old), Some(Moment::Revision(new))).await?;
    assert_eq!(diff.revisions(), Revisions { from: old, to: new });
    let change = KeyDiff { key: "h".into(), before: db.at(old).get("h").await?, after: db.get("h").await? };
    assert!(!change.is_leased());
    let page = DiffPage { from: old, to: new, changes: vec![change], next: None };
    assert_eq!(diff.next_page().await?, Some(page.changes));

    let mut undo: Undo = db.undo("h", Revisions { from: new, to: old });
    let report = UndoReport {
        complete: true,
        from: new,
        to: old,
        parts: vec![UndoPart { revision: new + 1, restored: 1, deleted: 0 }],
        already_undone: 0,
        leased: 0,
        revert: Some(Revisions { from: new + 1, to: new }),
        next: None,
        error: None::<PartError>,
    };
    assert_eq!((undo.advance().await?, undo.advance().await?), (Some(report), None));
    assert_eq!(db.compact(new).await?, Compacted { oldest_revision: new });
    Ok(())
}

async fn errors(db: &Cluster) {
    let error: RequestError = match db.put_if("h", "3", Condition::Absent).await.unwrap_err() {
        WriteError::ConditionFailed(error) => error,
        WriteError::NotApplied(error) | WriteError::Unknown(error) => panic!("{error}"),
    };
    assert_eq!((error.code(), error.is_unreachable()), (Some("precondition_failed"), false));
    let RequestError { mut failures } = error;
    let ClientError { address, kind } = failures.remove(0);
    match kind {
        ErrorKind::Status { status, code, message } => {
            assert!(status == 412u16 && code.is_some(), "{message}")
        }
        ErrorKind::Unreachable(text) | ErrorKind::NoAnswer(text) | ErrorKind::Unexpected(text) => {
            panic!("{address}: {text}")
        }
    }
    match Cluster::new(["no port"], Options::default()).unwrap_err() {
        BadInput::Address { address } => assert_eq!(address, "no port"),
        BadInput::EmptyKey
        | BadInput::EmptyBatch
        | BadInput::TooManyOperations
        | BadInput::IdempotencyKey => panic!(),
        BadInput::KeyTooLarge { bytes } | BadInput::BatchTooLarge { bytes } => panic!("{bytes}"),
        BadInput::ValueTooLarge { bytes, limit } => panic!("{bytes} {limit}"),
        BadInput::TooManyPairs { pairs } => panic!("{pairs}"),
        BadInput::DuplicateKey { key } => panic!("{key}"),
        BadInput::NodeName { name } => panic!("{name}"),
        BadInput::Parameter { name, reason } => panic!("{name} {reason}"),
    }
}

/// What needs no node.
fn values() -> Outcome {
    for text in ["7", "10m", "2026-01-01T00:00:00Z"] {
        match text.parse::<Moment>().map_err(|reason: &'static str| reason)? {
            Moment::Revision(revision) => assert_eq!(revision, 7),
            Moment::Ago(age) => assert_eq!(age, TTL),
            Moment::Time(time) => assert_eq!(time.to_string(), text),
        }
    }
    for text in ["linearizable", "lease", "stale"] {
        let level: Consistency = text.parse().map_err(|error: BadInput| error)?;
        let (Consistency::Linearizable | Consistency::Lease | Consistency::Stale) = level;
        assert_eq!(level.as_str(), text);
    }
    let (Relation::Equal | Relation::NotEqual | Relation::Less | Relation::Greater) = Relation::Equal;
    let (Condition::Always | Condition::Absent | Condition::Revision(_)) = Condition::Always;
    let (Expiry::Ttl(_) | Expiry::Lease(_)) = Expiry::Lease(LeaseId::random());
    assert_eq!((LeaseId::new(0), "4d".parse::<LeaseId>()?.get()), (None, 0x4d));
    assert_eq!(decode_field("key", None, Some("YQ==".into()))?, Some("a".into()));
    let error = PartError { code: "c".into(), detail: "d".into(), applied: "no".into() };
    assert_eq!(serde_json::to_string(&error)?, r#"{"code":"c","detail":"d","applied":"no"}"#);
    Ok(())
}
