//! What the dashboard tells somebody who opens it after the cluster has lost its quorum.

use std::collections::BTreeSet;

use vaultdb_kv::unix_ms;

use crate::external::dashboard::{flawless, has_large_banner, TEXT};
use crate::support::browser::{self, Browser, PAGE_LIMIT};
use crate::support::{eventually, Cluster, Plan, Request};

const NODES: usize = 5;

#[test]
fn lost_quorum_is_explained() {
    let mut cluster = Cluster::start(NODES);
    let Some(mut browser) = browser::start("the dashboard without a quorum", &[]) else { return };
    cluster.must_put(0, "color", "blue");
    cluster.wait_converged();
    wait_for_background_polls(&cluster);
    cluster.kill9_all(&[0, 1, 2]);
    let killed_ms = unix_ms();
    eventually("a survivor reports the others", PAGE_LIMIT, || {
        let status = cluster.ask(4, &Request::get("/status")).text();
        status.contains("unreachable: node0, node1, node2").then_some(()).ok_or(status)
    });

    let opened_ms = unix_ms();
    browser.time_zone("Asia/Kolkata");
    browser.open(&format!("http://localhost:{}/", cluster.port(4)));
    browser.wait_text("#verdict", "Quorum lost: start at least 1 of node0, node1 and node2");
    let since = browser.text(".node-card .since");
    assert!(since.ends_with(" UTC+5:30"), "{since}");
    let since_ms = browser.eval(&format!("Date.parse('{}')", since.replace("since ", ""))).as_u64().unwrap();
    assert!(
        since_ms < killed_ms.midpoint(opened_ms),
        "{since}: killed at {killed_ms}, opened at {opened_ms}"
    );
    browser.wait_text(".node-card .facts", "Last applied");
    let health = "[...document.querySelectorAll('.node-card')].map((card) => card.dataset.health).join()";
    browser.wait("survivors stay green", &format!("{health} === 'down,down,down,healthy,healthy'"), TEXT);
    fits_the_first_screen(&mut browser);
    time_range_can_be_chosen(&mut browser);

    browser.activate("#runbook-link");
    browser.wait_text("#runbook-missing", &format!("node2 HTTP localhost:{}", cluster.port(2)));
    flawless(&mut browser, "the runbook");
    browser.activate("#keys-tab");
    browser.wait_text("#tree", "color");
    browser.wait_text("#tree-result", "may be out of date");
    assert!(has_large_banner(&mut browser), "a problem is shown on all tabs");

    browser.activate("#cluster-tab");
    cluster.restart(1);
    browser.wait_text("#verdict", "node0 and node2 are down");
    each_leader_change_is_one_event(&mut browser);
    leader_without_a_quorum_stays_green(&mut browser, &mut cluster);
}

fn leader_without_a_quorum_stays_green(browser: &mut Browser, cluster: &mut Cluster) {
    let follower = if cluster.leader() == 1 { 3 } else { 1 };
    cluster.kill9(follower);
    browser.wait_text("#verdict", "Quorum lost");
    let is_reported = "/no (quorum|leader)/.test([...document.querySelectorAll('#events li')]\
        .map((row) => row.textContent).join().split('Leader changed')[0])";
    browser.wait("a survivor reports the loss", is_reported, TEXT);
    browser.wait(
        "survivors stay green",
        "document.querySelectorAll('.node-card[data-health=healthy]').length === 2",
        TEXT,
    );
}

/// Waits until node0 has answered two rounds of polls, although nobody watches.
fn wait_for_background_polls(cluster: &Cluster) {
    eventually("the others have polled node0", PAGE_LIMIT, || {
        let metrics = cluster.ask(0, &Request::get("/metrics")).text();
        let series = "vaultdb_http_request_duration_seconds_count{route=\"/v1/observation\"} ";
        let polls = metrics.lines().find_map(|line| line.strip_prefix(series)?.parse::<usize>().ok());
        (polls >= Some(2 * (NODES - 1))).then_some(()).ok_or(format!("{polls:?} polls"))
    });
}

fn fits_the_first_screen(browser: &mut Browser) {
    for (width, height, last) in [(390, 664, "#nodes"), (1366, 768, "#rate")] {
        browser.size(width, height);
        let fits = format!("document.querySelector('{last}').getBoundingClientRect().bottom <= {height}");
        browser.wait(&format!("{last} is on the first screen"), &fits, TEXT);
        flawless(browser, "without a quorum");
    }
}

fn time_range_can_be_chosen(browser: &mut Browser) {
    let minutes = "(Date.now() - Date.parse(document.querySelector('#charts-start').textContent)) / 60000";
    browser.wait("the charts show five minutes", &format!("Math.round({minutes}) === 5"), minutes);
    browser.tab_to("#range");
    browser.press("ArrowDown");
    browser.wait("the charts show an hour", &format!("Math.abs({minutes} - 60) < 2"), minutes);
}

fn each_leader_change_is_one_event(browser: &mut Browser) {
    browser.wait_text("#events [data-what=leader_changed] .who", "seen by");
    let terms = browser.eval(
        "[...document.querySelectorAll('#events [data-what=leader_changed] p')].map((p) => p.textContent.split(' ').pop())",
    );
    let terms: Vec<String> = serde_json::from_value(terms).unwrap();
    assert_eq!(BTreeSet::from_iter(&terms).len(), terms.len(), "{terms:?}");
}

/// Nothing listens at the HTTP addresses that two nodes advertise, as behind a firewall that lets only Raft pass.
#[test]
fn a_node_whose_http_port_is_unreachable_counts_as_up() {
    let mut cluster = Cluster::prepare(&Plan::nodes(3));
    let Some(mut browser) = browser::start("the dashboard with blocked ports", &[]) else { return };
    let join = cluster.join_flag(0);
    cluster.start_node(0, None);
    for node in [1, 2] {
        cluster.nodes[node].flags.push(format!("--advertise-haddr=127.0.0.{}:1", node + 1));
        cluster.start_node(node, Some(&join));
    }
    cluster.wait_formed();
    browser.open(&format!("http://localhost:{}/", cluster.port(0)));
    browser.wait_text("#verdict", "node1 and node2 are unreachable over HTTP");
    browser.wait_text("#verdict-more", "3 of 3 nodes are up. 1 more can fail.");
    browser.wait_text(".node-card[data-health=degraded] .says", "HTTP port unreachable");
    assert!(!browser.text("#events").contains("Node down"));
    flawless(&mut browser, "with blocked ports");

    cluster.kill9(2);
    browser.wait_text("#verdict", "node2 is down; node1 is unreachable over HTTP");
    browser.wait_text("#verdict-more", "2 of 3 nodes are up. Writes stop if a voter fails.");
}
