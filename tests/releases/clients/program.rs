//! Uses the Rust client as the manual of the last release describes it. A change here needs an upgrade step in the changelog.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use serde_json::Value;
use vaultdb_client::{
    tls, Cluster, Compacted, Compare, Condition, CopyOptions, CopyReport, Copying, Counted, CreatedToken,
    Credentials, Deleted, DeletedKeys, Diff, Entry, Event, Expiry, Grants, Item, KeyDiff, Keys, Lease,
    LeasedWrite, Listing, Lock, Moment, NewToken, OpResult, Operation, Options, Permission, Relation,
    Revision, Revisions, Rights, RoleInfo, Scope, Settings, Status, TokenInfo, Txn, TxnResponse, Undo,
    UndoPart, UndoReport, UserInfo, Users, Versioned, Watch, WatchOptions,
};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(30);
const TTL: Duration = Duration::from_secs(600);

/// Needs a new secure cluster of one node, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token);
    let db = Cluster::new([address.as_str()], Options { credentials, timeout: TIMEOUT, consistency: None })?;
    keys(&db).await?;
    transactions(&db).await?;
    leases(&db).await?;
    counters(&db).await?;
    copies(&db).await?;
    folders(&db).await?;
    history(&db).await?;
    tokens(&db).await?;
    settings(db.settings()).await?;
    roles(db.users()).await?;
    users(db.users()).await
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
            other => assert_eq!(other, OpResult::Set {}),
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
    assert_eq!(
        db.tokens().await?,
        [TokenInfo { name: "app".into(), grants, expires_ms: None, overlap_until_ms: None }]
    );
    db.revoke_token("app").await?;
    assert_eq!(db.status::<Status>().await?.node.id, Some(1));
    Ok(())
}

async fn history(db: &Cluster) -> Outcome {
    let (old, new) = (db.put("h", "1").await?, db.put("h", "2").await?);
    let mut diff: Diff = db.diff("h", Moment::Revision(old), Some(Moment::Revision(new))).await?;
    assert_eq!(diff.revisions(), Revisions { from: old, to: new });
    let change = KeyDiff { key: "h".into(), before: db.at(old).get("h").await?, after: db.get("h").await? };
    assert!(!change.is_leased());
    assert_eq!(diff.next_page().await?, Some(vec![change]));

    let mut undo: Undo = db.undo("h", Revisions { from: new, to: old });
    let report = UndoReport {
        complete: true,
        from: new,
        to: old,
        parts: vec![UndoPart { revision: new + 1, restored: 1, deleted: 0 }],
        revert: Some(Revisions { from: new + 1, to: new }),
        ..UndoReport::default()
    };
    assert_eq!((undo.advance().await?, undo.advance().await?), (Some(report), None));
    assert_eq!(db.compact(new).await?, Compacted { oldest_revision: new });
    Ok(())
}

async fn settings(settings: Settings) -> Outcome {
    let before: Value = settings.get().await?;
    let changed: Value = settings.change(&BTreeMap::from([("backup_retention", Some("30d"))])).await?;
    let reset: Value = settings.change(&BTreeMap::from([("backup_retention", None)])).await?;
    assert_ne!(changed, before);
    assert_eq!(reset, before);
    Ok(())
}

async fn roles(users: Users) -> Outcome {
    users.add_role("app").await?;
    for scope in [
        Scope::Key("a".into()),
        Scope::Prefix("app/".into()),
        Scope::Range { start: "a".into(), end: Some("c".into()) },
    ] {
        let rights = match scope {
            Scope::Key(_) => Rights::Read,
            Scope::Prefix(_) => Rights::Write,
            Scope::Range { start: _, end: _ } => Rights::ReadWrite,
        };
        match rights {
            Rights::Read | Rights::ReadWrite => assert!(rights.include(Rights::Read)),
            Rights::Write => assert!(!rights.include(Rights::Read)),
        }
        let permission = Permission { rights, scope: scope.clone() };
        users.grant_permission("app", &permission).await?;
        assert_eq!(
            users.role("app").await?,
            RoleInfo { name: "app".into(), permissions: vec![permission], monitor: false }
        );
        users.revoke_permission("app", &scope).await?;
    }
    users.remove_role("app").await?;
    assert_eq!(users.roles().await?, []);
    Ok(())
}

async fn users(users: Users) -> Outcome {
    users.add("ada", None).await?;
    users.set_password("ada", Some("one")).await?;
    users.grant_role("ada", "root").await?;
    let ada = UserInfo { name: "ada".into(), roles: vec!["root".into()], has_password: true };
    assert_eq!(users.get("ada").await?, ada);
    let session: String = users.sign_in("ada", "one").await?;
    assert!(!session.is_empty());
    users.revoke_role("ada", "root").await?;
    users.remove("ada").await?;
    assert_eq!(users.list().await?, []);
    Ok(())
}

async fn copies(db: &Cluster) -> Outcome {
    let written = db.put("from/a", "1").await?;
    let mut copying: Copying = db.copy("from/a", "from/b", CopyOptions::default()).await?;
    assert_eq!(copying.keys(), 1);
    let report = CopyReport {
        complete: true,
        keys: 1,
        leased: 0,
        revision: written + 1,
        next: None,
        missing: Some(0),
    };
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

async fn counters(db: &Cluster) -> Outcome {
    let Counted { value, revision: _ } = db.incr_expiring("counter", 5, TTL).await?;
    assert_eq!(value, 5);
    let lease = db.get("counter").await?.ok_or("no counter")?.lease;
    assert!(lease.is_some());
    assert_eq!(db.incr_expiring(b"counter", -7i64, TTL).await?.value, -2);
    assert_eq!(db.get("counter").await?.ok_or("no counter")?.lease, lease);
    Ok(())
}
