//! Zones, priorities and the tiebreaker. The simulator has the faults of whole sites.

use std::time::Duration;

use vaultdb_consensus::transport::{Request, Response};
use vaultdb_consensus::{Consensus, Site, Timing};
use vaultdb_kit::clusters::rough_peer::RoughPeer;
use vaultdb_kit::clusters::{deadline, eventually, Cluster, Plan, PRIORITY_DELAY};
use vaultdb_kit::disks::set_state;
use vaultdb_kv::{AdminError, DiskState};

/// node0 is the tiebreaker and founds the cluster. node2 is preferred. Each has a zone of its own.
fn site(name: &str) -> Site {
    Site {
        zone: Some(name.into()),
        leader_priority: u64::from(name == "node2"),
        is_tiebreaker: name == "node0",
    }
}

async fn start(plan: Plan) -> Cluster {
    let cluster = Cluster::start_with(3, Plan { site, ..plan }).await;
    wait_until_leads(&cluster, 2).await;
    cluster
}

async fn wait_until_leads(cluster: &Cluster, node: usize) {
    let name = &cluster.nodes[node].status().node.name;
    let follows =
        |other: &Consensus| other.leadership().leader.as_ref().is_some_and(|leader| leader.name == *name);
    eventually(&format!("{name} leads"), || cluster.nodes.iter().all(follows).then_some(())).await;
}

/// Writes for longer than a preferred voter declines after its own hand-over, and then must wait.
async fn assert_keeps_leading(cluster: &Cluster, node: usize) {
    let term = cluster.nodes[node].leadership().term;
    for _ in 0..15 {
        tokio::time::sleep(PRIORITY_DELAY).await;
        cluster.put(node, "k", "v", 10_000).await.unwrap();
    }
    assert_eq!(cluster.nodes[node].leadership().term, term);
}

fn known_sites(cluster: &Cluster, node: usize) -> Vec<Option<Site>> {
    cluster.nodes[node].status().members.into_iter().map(|member| member.site).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_choice_of_an_operator_holds_until_the_preferred_voter_has_restarted() {
    let mut cluster = start(Plan { on_disk: true, ..Plan::default() }).await;
    let refused = cluster.nodes[1].transfer_leader(Some("node0".into()), deadline(10_000)).await;
    assert!(
        matches!(&refused, Err(AdminError::Conflict { reason }) if reason.contains("tiebreaker")),
        "{refused:?}"
    );

    cluster.nodes[0].transfer_leader(Some("node1".into()), deadline(10_000)).await.unwrap();
    assert_keeps_leading(&cluster, 1).await;
    cluster.restart(2).await;
    wait_until_leads(&cluster, 2).await;
    cluster.stop().await;
}

/// The two transfers take less time than the restarted voter needs to tell the others about itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_before_the_choice_of_an_operator_does_not_end_it() {
    let mut cluster = start(Plan { on_disk: true, ..Plan::default() }).await;
    cluster.nodes[2].transfer_leader(Some("node1".into()), deadline(10_000)).await.unwrap();
    cluster.restart(2).await;
    for name in ["node2", "node1"] {
        cluster.nodes[2].transfer_leader(Some(name.into()), deadline(10_000)).await.unwrap();
    }
    assert_keeps_leading(&cluster, 1).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_does_not_return_to_a_full_disk() {
    let cluster = start(Plan::default()).await;
    set_state(&cluster.disk_budgets["node2"], DiskState::Tight);
    wait_until_leads(&cluster, 1).await;
    assert_keeps_leading(&cluster, 1).await;
    set_state(&cluster.disk_budgets["node2"], DiskState::Open);
    wait_until_leads(&cluster, 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_does_not_return_to_a_node_that_most_cannot_call() {
    let site =
        |name: &str| Site { leader_priority: name["node".len()..].parse().unwrap(), ..Site::default() };
    let cluster = Cluster::start_with(5, Plan { site, ..Plan::default() }).await;
    wait_until_leads(&cluster, 4).await;
    (0..3).for_each(|node| cluster.block_calls(node, 4));
    wait_until_leads(&cluster, 3).await;
    let has_forgotten = || cluster.nodes[4].status().network_fault.is_none().then_some(());
    eventually("the resignation has expired", has_forgotten).await;
    assert_keeps_leading(&cluster, 3).await;
    cluster.heal();
    wait_until_leads(&cluster, 4).await;
    cluster.stop().await;
}

/// The caller is the tiebreaker, because it does not lead. It waits for the response longer than any node would.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_is_told_that_it_cannot_be_called_back() {
    let cluster = start(Plan::default()).await;
    let caller = cluster.nodes[0].status().node.id;
    let peer = RoughPeer { cluster: &cluster, dialler: cluster.pipes.dialler("caller:1") };
    cluster.mute(1, 0);
    let response = peer.ask(caller, 1, Request::CallBack).await.unwrap();
    assert_eq!(postcard::from_bytes(&response), Ok(Response::CALLER_UNREACHABLE));
    cluster.unmute(1, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_fill_together_cause_no_election() {
    let timing = Timing {
        heartbeat_interval_ms: 50,
        election_timeout_ms_min: 10_000,
        election_timeout_ms_max: 15_000,
    };
    let cluster = Cluster::start_with(3, Plan { timing, ..Plan::default() }).await;
    let leader = &cluster.nodes[cluster.leader().await];
    cluster.put_among(&[0, 1, 2], "k", "v").await;
    eventually("all have applied the log", || {
        cluster.nodes.iter().all(|node| node.status().applied == leader.status().last_log).then_some(())
    })
    .await;
    // The leader now remembers that the others have space.
    leader.alarms_of_peers().await;
    let mut leadership = leader.subscribe_leadership();
    let fill = |name: &String| set_state(&cluster.disk_budgets[name], DiskState::Tight);
    fill(&leader.status().node.name);
    // The others notice at their next measurement.
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    cluster.disk_budgets.keys().for_each(fill);
    assert!(tokio::time::timeout(Duration::from_secs(3), leadership.changed()).await.is_err());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_are_known_of_members_that_are_down() {
    let mut cluster = start(Plan { on_disk: true, ..Plan::default() }).await;
    let sites = |count| Vec::from_iter((0..count).map(|node| Some(site(&format!("node{node}")))));
    eventually("node1 knows all sites", || (known_sites(&cluster, 1) == sites(3)).then_some(())).await;
    cluster.nodes.remove(0).shutdown().await;

    let joined = cluster.join("node3").await;
    eventually("a new node has heard of node0", || (known_sites(&cluster, joined) == sites(4)).then_some(()))
        .await;

    cluster.plan.site = |_| Site::default();
    cluster.restart(joined).await;
    let changed = [sites(3), vec![Some(Site::default())]].concat();
    eventually("the new site is known", || (known_sites(&cluster, 0) == changed).then_some(())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preferred_voter_with_a_full_disk_does_not_lead() {
    let cluster = start(Plan::default()).await;
    set_state(&cluster.disk_budgets["node2"], DiskState::Tight);
    wait_until_leads(&cluster, 1).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tiebreaker_that_has_answered_first_is_not_the_successor() {
    let timing = Timing {
        heartbeat_interval_ms: 50,
        election_timeout_ms_min: 10_000,
        election_timeout_ms_max: 15_000,
    };
    let site = |name: &str| Site { is_tiebreaker: name == "node2", ..Site::default() };
    let cluster = Cluster::start_with(3, Plan { site, timing, ..Plan::default() }).await;
    eventually("node0 knows all sites", || {
        known_sites(&cluster, 0).iter().all(Option::is_some).then_some(())
    })
    .await;
    cluster.mute(1, 0);
    let silence = Duration::from_millis(2 * timing.heartbeat_interval_ms);
    tokio::time::sleep(silence).await;
    cluster.put(0, "k", "v", 10_000).await.unwrap();
    let answer_late = async {
        tokio::time::sleep(silence).await;
        cluster.unmute(1, 0);
    };
    let (successor, ()) = tokio::join!(cluster.nodes[0].transfer_leader(None, deadline(20_000)), answer_late);
    assert_eq!(successor.unwrap(), "node1");
    cluster.stop().await;
}
