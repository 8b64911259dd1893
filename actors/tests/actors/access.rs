//! Access tokens are valid on every node at once, until they are revoked or expire. Nodes are recognised by their credentials.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::Arc;

use futures::future::join_all;
use vaultdb_actors::tokens;
use vaultdb_actors::tokens::TokenCheck::{BestEffort, Strict};
use vaultdb_actors::{MemberOrder, NodeInfo, Options, System, WorkerHandle};
use vaultdb_kit::clusters::{Cluster, Plan};
use vaultdb_kv::access::token_hash;
use vaultdb_kv::{
    unix_ms, ClusterSecrets, Command, Grants, Principal, ReadError, Token, TokenOutcome, Tokens, WriteError,
};

use crate::common::{options, until, within, TestNode};

pub const SECRET: &str = "q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=";
/// Requests that may ask the leader at once.
const LOOKUPS_MAX: usize = 1_024;

fn secrets() -> Arc<ClusterSecrets> {
    Arc::new(ClusterSecrets::parse(SECRET).unwrap())
}

pub fn secure() -> Options {
    Options { cluster_secrets: Some(secrets()), ..options() }
}

/// Its text is its name.
fn token(name: &str, expires_ms: Option<u64>) -> Token {
    Token { name: name.into(), hash: token_hash(name), grants: Grants::default(), expires_ms }
}

/// The name of the token with this text; `None` if it is refused.
async fn name_of(worker: &WorkerHandle, text: &str) -> Option<String> {
    match tokens::authenticate(worker, text, Strict, within(10_000)).await.ok()?? {
        Principal::Token(token) => Some(token.name.clone()),
        other => panic!("{other}"),
    }
}

async fn create(worker: &WorkerHandle, token: Token) -> Result<TokenOutcome, WriteError> {
    tokens::create(worker, token, within(10_000)).await.map(|(outcome, _)| outcome)
}

/// Only a token that the local store does not have costs a question to the leader.
#[actix::test]
async fn token_of_another_node_is_found() {
    let node = TestNode::start(secure()).await;
    let expired = token("expired", Some(unix_ms()));
    for token in [expired.clone(), token("new", None)] {
        node.fake.commit(Command::CreateToken { token: token.into(), now_ms: 0 });
    }
    node.fake.lag_tokens(Tokens::from_iter([expired]));
    node.fake.set(|behavior| behavior.trusts_tokens = true);
    let asked = || node.fake.read_requests.load(SeqCst);
    let before = asked();
    assert_eq!(name_of(&node.worker, "expired").await, None);
    assert_eq!(asked(), before);
    assert_eq!(name_of(&node.worker, "new").await.as_deref(), Some("new"));
    let after = asked();
    assert!(after > before);
    assert_eq!(name_of(&node.worker, "new").await.as_deref(), Some("new"));
    assert_eq!(asked(), after);
    assert_eq!(name_of(&node.worker, "unknown").await, None);
}

#[actix::test]
async fn revoked_token_is_refused() {
    let node = TestNode::start(secure()).await;
    assert_eq!(create(&node.worker, token("app", None)).await, Ok(TokenOutcome::Created));
    assert_eq!(create(&node.worker, token("app", None)).await, Ok(TokenOutcome::NameTaken));
    assert_eq!(name_of(&node.worker, "app").await.as_deref(), Some("app"));
    let names: Vec<_> = tokens::known(&node.worker).list().iter().map(|token| token.name.clone()).collect();
    assert_eq!(names, ["app"]);
    for expected in [TokenOutcome::Revoked, TokenOutcome::NotFound] {
        let revoked = tokens::revoke(&node.worker, "app".into(), within(10_000)).await;
        assert_eq!(revoked.map(|(outcome, _)| outcome), Ok(expected));
    }
    assert_eq!(name_of(&node.worker, "app").await, None);
}

#[actix::test]
async fn revocation_that_is_not_applied_yet_is_found() {
    let node = TestNode::start(secure()).await;
    for check in [Strict, BestEffort] {
        node.fake.lag_tokens(Tokens::from_iter([token("app", None)]));
        assert_eq!(
            tokens::authenticate(&node.worker, "app", check, within(10_000)).await,
            Ok(None),
            "{check:?}"
        );
    }
}

#[actix::test]
async fn without_a_leader_only_best_effort_accepts_a_token() {
    let node = TestNode::start(secure()).await;
    create(&node.worker, token("app", None)).await.unwrap();
    node.fake.set(|behavior| behavior.reads_hang = true);
    assert!(tokens::authenticate(&node.worker, "app", BestEffort, within(50)).await.unwrap().is_some());
    assert_eq!(tokens::authenticate(&node.worker, "app", Strict, within(50)).await, Err(ReadError::NoLeader));
}

/// A flood of invalid tokens takes a limited number of places.
#[actix::test]
async fn lookups_of_unknown_tokens_are_limited() {
    let node = TestNode::start(secure()).await;
    node.fake.hold_reads();
    let lookups = || node.fake.read_requests.load(SeqCst);
    let worker = node.worker.clone();
    let flood = actix_rt::spawn(async move {
        join_all(
            (0..2 * LOOKUPS_MAX).map(|_| tokens::authenticate(&worker, "unknown", Strict, within(30_000))),
        )
        .await
    });
    until("the first ones ask the leader", || async { lookups() >= LOOKUPS_MAX }).await;
    assert_eq!(lookups(), LOOKUPS_MAX);
    node.fake.read_permits.add_permits(2 * LOOKUPS_MAX);
    let answers = [vec![Ok(None); LOOKUPS_MAX], vec![Err(ReadError::Overloaded); LOOKUPS_MAX]].concat();
    assert_eq!(flood.await.unwrap(), answers);
    assert_eq!(tokens::authenticate(&node.worker, "unknown", Strict, within(30_000)).await, Ok(None));
}

#[actix::test]
async fn impossible_changes_are_refused_with_a_reason() {
    let refusal = |refused: Result<TokenOutcome, WriteError>| match refused {
        Err(WriteError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    };
    let plain = TestNode::start(options()).await;
    let reason = refusal(create(&plain.worker, token("app", None)).await);
    assert!(reason.contains("no security"), "{reason}");

    let node = TestNode::start(secure()).await;
    let reason = refusal(create(&node.worker, token("a b", None)).await);
    assert!(reason.contains("\"a b\""), "{reason}");
    assert_eq!(node.fake.commands_sent(), 0);
}

pub fn start() -> (System, WorkerHandle) {
    let info = NodeInfo { name: "n".into(), haddr: "h:1".into(), raddr: "r:1".into(), version: "test" };
    let system = System::start(info, secure());
    let worker = system.handle().worker();
    (system, worker)
}

/// New nodes ask each other before any of them has a cluster, and an admin may want to know why they have none.
#[actix::test]
async fn node_without_a_cluster_recognises_nodes_and_admins() {
    let (_system, worker) = start();
    let (secrets, now_ms) = (secrets(), unix_ms());
    for (credential, expected) in [
        (secrets.node_credential(None, now_ms), Principal::NewNode),
        (secrets.node_credential(Some(7), now_ms), Principal::NewNode),
        (secrets.admin_credential(now_ms), Principal::Admin),
    ] {
        assert_eq!(
            tokens::authenticate(&worker, &credential, Strict, within(10_000)).await,
            Ok(Some(expected))
        );
    }
    assert_eq!(name_of(&worker, "unknown").await, None);
}

/// In a real cluster, whichever node is asked.
#[actix::test]
async fn tokens_and_members_are_known_to_every_node() {
    let cluster = Cluster::start_with(3, Plan { secret: Some(SECRET), ..Plan::default() }).await;
    let (systems, workers): (Vec<_>, Vec<_>) = cluster.nodes.iter().map(|_| start()).unzip();
    systems.iter().zip(&cluster.nodes).for_each(|(system, consensus)| system.attach(consensus.clone()));
    for turn in 0..10 {
        for (node, creator) in workers.iter().enumerate() {
            let name = format!("token-{turn}-{node}");
            assert_eq!(create(creator, token(&name, None)).await, Ok(TokenOutcome::Created));
            for worker in &workers {
                assert_eq!(name_of(worker, &name).await.as_ref(), Some(&name));
            }
        }
    }
    let of_node = |node| {
        let credential = secrets().node_credential(node, unix_ms());
        let workers = &workers[..2];
        async move {
            join_all(
                workers
                    .iter()
                    .map(|worker| tokens::authenticate(worker, &credential, Strict, within(10_000))),
            )
            .await
        }
    };
    let removed = cluster.nodes[2].status().node.id;
    assert_eq!(of_node(Some(removed)).await, vec![Ok(Some(Principal::Node(removed))); 2]);
    let order = MemberOrder::Remove { name: "node2".into() };
    workers[0].change_member(order, within(10_000)).await.unwrap();
    until("the removed node is refused", || async { of_node(Some(removed)).await == [Ok(None), Ok(None)] })
        .await;
    assert_eq!(of_node(Some(99)).await, [Ok(None), Ok(None)]);
    assert_eq!(of_node(None).await, vec![Ok(Some(Principal::NewNode)); 2]);
    cluster.stop().await;
}
