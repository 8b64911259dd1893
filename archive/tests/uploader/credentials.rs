//! Tokens in the archive: each moment gets its own, or a refusal.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use vaultdb_actors::Options;
use vaultdb_archive::read::{list_clusters, verify, Source, Target};
use vaultdb_archive::{Identities, UploadOptions};
use vaultdb_kit::clusters::eventually;
use vaultdb_kit::http::access::CLUSTER_SECRET;
use vaultdb_kv::access::token_hash;
use vaultdb_kv::{unix_ms, ClusterSecrets, Command, Grants, Token};

use crate::faulty_store::{Fault, FaultyStore, Request};
use crate::node::{options, Node, Uploader, CLUSTER};

fn secure_node() -> Node {
    let cluster_secrets = Some(Arc::new(ClusterSecrets::parse(CLUSTER_SECRET).unwrap()));
    Node::start_as(CLUSTER, Options { cluster_secrets, ..Options::default() })
}

async fn archiving(store: &FaultyStore, options: UploadOptions) -> (Node, Uploader) {
    let node = secure_node();
    let uploader = node.upload(store.archive(), options);
    uploader.wait_current().await;
    (node, uploader)
}

/// `+name` creates a token, and `-name` revokes it.
fn change(node: &Node, change: &str) {
    change_at(node, change, unix_ms());
}

fn change_at(node: &Node, change: &str, unix_ms: u64) {
    let name = change[1..].to_owned();
    let token =
        Token { hash: token_hash(&name), name: name.clone(), grants: Grants::default(), expires_ms: None };
    let command = match change.starts_with('+') {
        true => Command::CreateToken { token: token.into(), now_ms: 0 },
        false => Command::RevokeToken { name },
    };
    // A fake node keeps the tokens of bare commands out of its store.
    node.fake.commit(Command::Timed { unix_ms, command: command.into() });
}

/// The names of the tokens that a restore gets.
async fn restored(store: &FaultyStore, target: Target, newest: bool) -> Result<String, String> {
    let mut source = Source::choose(store.intact(), Identities::default(), None, target).await.unwrap();
    let plan = source.plan().await.unwrap();
    let saved = source.credentials(&plan, newest).await.map_err(|error| error.to_string())?;
    let tokens = saved.ok_or("none")?.open(None)?.unwrap();
    Ok(tokens.list().iter().map(|token| token.name.as_str()).collect())
}

async fn objects(store: &FaultyStore) -> Vec<Path> {
    let folder = Path::from(format!("{CLUSTER}/credentials"));
    store.objects.list(Some(&folder)).map_ok(|found| found.location).try_collect().await.unwrap()
}

#[actix_rt::test]
async fn each_moment_has_its_tokens_although_the_store_was_down_and_the_leader_changed() {
    let store = FaultyStore::default();
    let (mut node, uploader) = archiving(&store, options()).await;
    store.fail(|_, _| Some(Fault::Fails("down")));
    let mut moments = Vec::new();
    for (step, names) in [("+a", "a"), ("+b", "ab"), ("-b", "a"), ("-a", "")] {
        change(&node, step);
        moments.push((node.write(), names));
        node.write();
    }
    uploader.wait_problem("down").await;
    drop(uploader);
    store.heal();
    node.upload(store.archive(), options()).wait_current().await;
    for (revision, names) in moments {
        assert_eq!(restored(&store, Target::Revision(revision), false).await.as_deref(), Ok(names));
        assert_eq!(restored(&store, Target::Revision(revision), true).await.as_deref(), Ok(""));
    }
}

#[actix_rt::test]
async fn an_idle_cluster_archives_its_tokens_and_times_tell_them_apart() {
    let store = FaultyStore::default();
    let (mut node, uploader) = archiving(&store, options()).await;
    let start_ms = unix_ms() + 100;
    let mut at = |ms: u64, step: &str| {
        node.fake.set(|behavior| behavior.clock_ms = Some(start_ms + ms));
        match step {
            "write" => drop(node.write()),
            _ => change_at(&node, step, start_ms + ms),
        }
    };
    at(0, "write");
    for (ms, step, names) in [(10, "+a", "a"), (20, "+b", "ab"), (30, "-a", "b")] {
        at(ms, step);
        uploader.wait_current().await;
        assert_eq!(restored(&store, Target::Newest, false).await.as_deref(), Ok(names));
    }
    for (ms, names) in [(9, ""), (10, "a"), (29, "ab"), (30, "b")] {
        let target = Target::Time { unix_ms: start_ms + ms };
        assert_eq!(restored(&store, target, false).await.as_deref(), Ok(names), "{ms}");
    }
}

#[actix_rt::test]
async fn a_lost_or_damaged_state_is_refused_and_not_replaced_by_an_older_one() {
    let store = FaultyStore::default();
    let (mut node, uploader) = archiving(&store, options()).await;
    let [_, revoked, last] = ["+a", "-a", "+b"].map(|step| {
        change(&node, step);
        let revision = node.write();
        node.write();
        revision
    });
    uploader.wait_current().await;
    drop(uploader);
    let of_revocation = format!("/{:020}-", revoked - 1);
    let of_revocation =
        objects(&store).await.into_iter().filter(|path| path.as_ref().contains(&of_revocation));
    let paths = Vec::from_iter(of_revocation);
    for path in &paths {
        store.objects.put(path, "damaged".into()).await.unwrap();
    }
    let cluster = list_clusters(&store.intact(), None).await.unwrap().remove(0);
    let verified = verify(&store.intact(), &Identities::default(), cluster, drop).await.unwrap();
    assert!(verified.damage[0].to_string().contains(".credentials"), "{verified:?}");
    let refusal = async || restored(&store, Target::Revision(revoked), false).await.unwrap_err();
    assert!(refusal().await.contains("damaged"));
    for path in &paths {
        store.objects.delete(path).await.unwrap();
    }
    let refused = refusal().await;
    assert!(refused.contains("lacks a change") && refused.contains("--without-credentials"), "{refused}");
    assert_eq!(restored(&store, Target::Revision(last), false).await.as_deref(), Ok("b"));
}

#[actix_rt::test]
async fn a_node_that_has_forgotten_states_marks_the_gap() {
    let store = FaultyStore::default();
    let (mut node, uploader) = archiving(&store, options()).await;
    drop(uploader);
    change(&node, "+a");
    let forgotten = node.write();
    node.write();
    for _ in 0..200 {
        ["+b", "-b"].into_iter().for_each(|step| change(&node, step));
    }
    node.upload(store.archive(), options()).wait_current().await;
    assert!(restored(&store, Target::Revision(forgotten), false)
        .await
        .unwrap_err()
        .contains("lacks a change"));
    assert_eq!(restored(&store, Target::Newest, false).await.as_deref(), Ok("a"));
}

#[actix_rt::test]
async fn states_expire_and_even_the_current_one_is_replaced() {
    let (store, soon) = (FaultyStore::default(), Duration::from_millis(50));
    let (node, uploader) =
        archiving(&store, UploadOptions { full_interval: soon, retention: soon, ..options() }).await;
    ["+a", "+b", "-a"].into_iter().for_each(|step| change(&node, step));
    uploader.wait_current().await;
    for path in objects(&store).await {
        let is_deleted = || store.requests(path.as_ref()).contains(&Request::Delete).then_some(());
        eventually(path.as_ref(), is_deleted).await;
    }
    drop(uploader);
    assert_eq!(restored(&store, Target::Newest, false).await.as_deref(), Ok("b"));
}
