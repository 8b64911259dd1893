//! Users in a cluster: their sessions and roles on other nodes, and the cluster version that they need.

use vaultdb_actors::replica::Replica;
use vaultdb_actors::tokens::TokenCheck::BestEffort;
use vaultdb_actors::{tokens, users, ClusterStatus, WorkerHandle};
use vaultdb_kit::clusters::{Cluster, Plan};
use vaultdb_kv::users::{UserChange, UserOutcome, ROOT};
use vaultdb_kv::{Grants, Need, Token};

use crate::access::{secure, start, SECRET};
use crate::common::{within, TestNode};

async fn change(worker: &WorkerHandle, change: UserChange) {
    assert_eq!(users::change(worker, change, within(10_000)).await.unwrap().0, UserOutcome::Done);
}

/// Whether the session, and the name in a certificate, are those of an admin. `None` if they are refused.
async fn is_admin(worker: &WorkerHandle, session: &str) -> [Option<bool>; 2] {
    let by_session = tokens::authenticate(worker, session, BestEffort, within(10_000)).await;
    let by_name = tokens::authenticate_name(worker, "ada", BestEffort, within(10_000)).await;
    [by_session, by_name].map(|found| found.unwrap().map(|principal| principal.allows(&Need::Admin)))
}

#[actix::test]
async fn an_acknowledged_change_holds_on_every_node() {
    let cluster = Cluster::start_with(3, Plan { secret: Some(SECRET), ..Plan::default() }).await;
    let (systems, workers): (Vec<_>, Vec<_>) = cluster.nodes.iter().map(|_| start()).unzip();
    systems.iter().zip(&cluster.nodes).for_each(|(system, consensus)| system.attach(consensus.clone()));
    let (name, role) = (|| "ada".to_owned(), || ROOT.to_owned());
    let password = users::hash_password(&workers[0], "secret".into(), within(10_000)).await.unwrap();
    change(&workers[0], UserChange::AddUser { name: name(), password: Some(password) }).await;
    let session = users::sign_in(&workers[1], [127, 0, 0, 1].into(), "ada", "secret".into(), within(10_000));
    let session = session.await.unwrap().expect("the password is right");
    for (step, expected) in [
        (UserChange::GrantRole { user: name(), role: role() }, [Some(true); 2]),
        (UserChange::RevokeRole { user: name(), role: role() }, [Some(false); 2]),
        (UserChange::SetPassword { name: name(), password: None }, [None, Some(false)]),
        (UserChange::DeleteUser { name: name() }, [None; 2]),
    ] {
        change(&workers[2], step.clone()).await;
        for worker in &workers {
            assert_eq!(is_admin(worker, &session).await, expected, "{step:?}");
        }
    }
    for system in systems {
        system.shutdown().await;
    }
    cluster.stop().await;
}

#[actix::test]
async fn the_grant_monitor_waits_for_the_upgrade_of_all_members() {
    let node = TestNode::start(secure()).await;
    let old = ClusterStatus { version: 7, ..node.fake.status() };
    node.fake.set(|behavior| behavior.cluster = Some(old));
    let grants = Grants { monitor: true, ..Grants::default() };
    let token = Token { name: "t".into(), hash: [1; 32], grants, expires_ms: None };
    let change = UserChange::SetMonitor { role: "r".into(), is_granted: true };
    for refused in [
        tokens::create(&node.worker, token, within(10_000)).await.unwrap_err(),
        users::change(&node.worker, change, within(10_000)).await.unwrap_err(),
    ] {
        assert!(refused.to_string().contains("need cluster version 8"), "{refused}");
    }
    assert_eq!(node.fake.commands_sent(), 0);
}
