//! Uses every public item that release 0.5.0 added to the Rust client, as strictly as that release allowed: matches are exhaustive,
//! and patterns and literals name all fields. Frozen: if it does not compile or run, fix the client.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;
use vaultdb_client::{
    tls, Client, Cluster, Credentials, Follow, FollowSource, Limits, Options, Permission, Rights, RoleInfo,
    Scope, Settings, UserInfo, Users,
};
use vaultdb_kv::backup::BackupFormat;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

macro_rules! implement {
    ([$($bounds:tt)+]: $($kind:ty),+) => {
        const _: () = {
            const fn check<T: $($bounds)+>() {}
            $(check::<$kind>();)+
        };
    };
}

implement!([Debug + Clone + Eq + Send + Sync + Serialize + DeserializeOwned]: Permission, Rights, RoleInfo, Scope, UserInfo);
implement!([Debug + Clone + Send + Sync]: Settings, Users);
implement!([Copy]: Rights);
implement!([TryFrom<BTreeMap<String, String>> + Into<BTreeMap<String, String>>]: Scope);

/// Needs a new secure cluster, its `ca.pem`, and an admin token.
pub async fn run(address: String, authority: Vec<u8>, token: String) -> Outcome {
    let credentials = Credentials::secure(tls::trust_authority(&authority)?, token);
    let timeout = Duration::from_secs(30);
    let db = Cluster::new(
        [address.as_str()],
        Options { credentials: credentials.clone(), timeout, consistency: None },
    )?;
    settings(db.settings()).await?;
    roles(db.users()).await?;
    users(db.users()).await?;
    following(db.follow()).await;
    let node = Client::new(Limits::default(), credentials);
    node.download_backup_as(BackupFormat::V3, &address, "/v1/snapshot", false).await?;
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

async fn following(follow: Follow) {
    assert!(follow.start_with_credentials::<Value>(&FollowSource::default()).await.is_err());
    assert!(follow.promote_after::<Value>(Duration::from_secs(1)).await.is_err());
}
