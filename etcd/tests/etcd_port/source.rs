//! The client with which a cluster follows, against this port: a VaultDB is a source that delivers all that it needs.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use serde_json::json;
use vaultdb_actors::follow::{Connector, SourceClient, SourceError, SourcePage, WatchPart};
use vaultdb_etcd::EtcdConnector;
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::{Grants, LeaseId};

use crate::client::Client;
use crate::server::{run, Server};

const MIB: usize = 1 << 20;

async fn connect(server: &Server) -> Arc<dyn SourceClient> {
    EtcdConnector.connect(&format!("http://{}", server.address), &Credentials::default()).await.unwrap()
}

#[test]
fn pages_are_small_and_begin_with_the_count() {
    run(
        |_| (),
        async |server| {
            let source = connect(server).await;
            let read = async |revision: i64, from: &'static str| {
                source.pages(revision as u64, from.into()).try_collect::<Vec<_>>().await
            };
            assert_eq!(read(1, "").await, Ok(vec![SourcePage { records: Vec::new(), remaining: 0 }]));
            server.set(&["a", "b"], 1);
            let revision = server.set(&["c", "d", "e"], MIB);
            server.set(&["a", "f"], 2);
            let pages = read(revision, "b").await.unwrap();
            let describe = |page: &SourcePage| {
                (page.records.iter().map(|(key, _)| key.clone()).collect(), page.remaining)
            };
            let expected =
                [("b", 4), ("c", 3), ("d", 2), ("e", 1)].map(|(key, rest)| (vec![Bytes::from(key)], rest));
            assert_eq!(pages.iter().map(describe).collect::<Vec<(Vec<_>, _)>>(), expected);
            assert_eq!(read(revision + 2, "").await, Err(SourceError::FutureRevision));
            Client::connect(server)
                .await
                .gateway("kv/compaction", &json!({ "revision": revision + 1 }))
                .await;
            assert_eq!(read(revision, "").await, Err(SourceError::Compacted));
            assert_eq!(source.watch(revision as u64).try_next().await, Err(SourceError::Compacted));
        },
    );
}

#[test]
fn a_large_revision_comes_in_parts_and_progress_follows() {
    run(
        |_| (),
        async |server| {
            let source = connect(server).await;
            let revision = server.set(&["a", "b", "c", "d", "e"], 3 * MIB / 4) as u64;
            let head = source.head().await.unwrap();
            assert_eq!((head.revision, head.is_vaultdb, head.upstream), (revision, true, Vec::new()));
            let (mut watch, mut parts) = (source.watch(revision), Vec::new());
            while parts.last().is_none_or(|(_, is_fragment)| *is_fragment) {
                if let WatchPart::Events { events, is_fragment } = watch.try_next().await.unwrap().unwrap() {
                    parts.push((events.len(), is_fragment));
                }
            }
            assert_eq!(parts, [(1, true), (1, true), (1, true), (1, true), (1, false)]);
            assert_eq!(watch.try_next().await, Ok(Some(WatchPart::Progress(revision))));
        },
    );
}

#[test]
fn leases_have_their_granted_ttl() {
    run(
        |_| (),
        async |server| {
            Client::connect(server).await.gateway("lease/grant", &json!({ "ID": -1, "TTL": 60 })).await;
            let (source, [granted, other]) =
                (connect(server).await, [-1, 2].map(|id| LeaseId::new(id).unwrap()));
            assert_eq!(source.leases().await, Ok(vec![granted]));
            assert_eq!(source.lease(granted).await, Ok("60s".parse().ok()));
            assert_eq!(source.lease(other).await, Ok(None));
        },
    );
}

#[test]
fn it_signs_in_again_on_the_same_connection() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let token = server.token("admin", Grants { admin: true, ..Grants::default() });
            let admin = Client::connect(server).await.with("authorization", &token);
            admin.gateway("auth/user/add", &json!({ "name": "root", "password": "old" })).await;
            admin.gateway("auth/user/grant", &json!({ "user": "root", "role": "root" })).await;
            let credentials = Credentials {
                ca: server.authority.clone(),
                user: Some("root".into()),
                password: Some("old".into()),
                ..Credentials::default()
            };
            let url = format!("https://localhost:{}", server.address.port());
            let source = EtcdConnector.connect(&url, &credentials).await.unwrap();
            // Each change ends the sessions.
            admin.gateway("auth/user/changepw", &json!({ "name": "root", "password": "new" })).await;
            let refusal = source.head().await;
            assert!(
                matches!(&refusal, Err(SourceError::Refused { reason }) if reason.contains("its password")),
                "{refusal:?}"
            );
            admin.gateway("auth/user/changepw", &json!({ "name": "root", "password": "old" })).await;
            source.head().await.unwrap();
        },
    );
}
