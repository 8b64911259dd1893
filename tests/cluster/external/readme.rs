//! The README's commands that start five nodes work as printed, and every node returns a key that was written to one.

use std::time::Duration;

use crate::support::page::{as_page, can_isolate, fits, steps, walk, walk_isolated, Step};
use crate::support::{can_run, Cluster, Plan, Request};

/// The commands, in order.
const FIRST_NODE: &str = "./vaultdb -id node0 ~/node0";
const FIRST_CURLS: &str = r#"
curl -XPOST localhost:11000/key -d '{"user1": "batman"}'
# => {"revision":…}
curl -XGET localhost:11000/key/user1
# => {"user1":"batman"}
"#;
const MORE_NODES: &str = "
./vaultdb -id node1 -haddr localhost:11001 -raddr localhost:12001 -join :11000 ~/node1
./vaultdb -id node2 -haddr localhost:11002 -raddr localhost:12002 -join :11000 ~/node2
./vaultdb -id node3 -haddr localhost:11003 -raddr localhost:12003 -join :11000 ~/node3
./vaultdb -id node4 -haddr localhost:11004 -raddr localhost:12004 -join :11000 ~/node4
";
const FIVE_CURLS: &str = r#"
curl -XGET localhost:11000/key/user1
# => {"user1":"batman"}
curl -XGET localhost:11001/key/user1
# => {"user1":"batman"}
curl -XGET localhost:11002/key/user1
# => {"user1":"batman"}
curl -XGET localhost:11003/key/user1
# => {"user1":"batman"}
curl -XGET localhost:11004/key/user1
# => {"user1":"batman"}
"#;

/// Time limit for all commands in a separate network namespace.
const WALK_LIMIT: Duration = Duration::from_secs(90);

/// Runs the commands with other ports, and sends the requests as curl does.
#[test]
fn commands_work_with_other_ports() {
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    // The first command uses the default addresses, which are written out here so that the ports can be replaced.
    let first = format!("{FIRST_NODE} -haddr localhost:11000 -raddr localhost:12000");
    walk(&mut cluster, &as_page(&first));
    let post = Request::post("/key", r#"{"user1": "batman"}"#);
    let answer = cluster.ask(0, &post);
    assert_eq!((answer.status, answer.json()["revision"].is_u64()), (200, true), "{}", answer.text());
    expect_user1(&cluster, 0, "batman");

    walk(&mut cluster, &as_page(MORE_NODES));
    cluster.wait_formed();
    (0..5).for_each(|i| expect_user1(&cluster, i, "batman"));

    // Every node returns the value immediately after the POST, whichever node received it.
    for round in 0..20 {
        let value = format!("batman{round}");
        let post = Request::post("/key", format!(r#"{{"user1": "{value}"}}"#));
        assert_eq!(cluster.ask(round % 5, &post).status, 200);
        (0..5).for_each(|i| expect_user1(&cluster, i, &value));
    }

    let delete = cluster.ask(3, &Request::delete("/key/user1"));
    assert_eq!((delete.status, delete.json()["deleted"].as_bool()), (200, Some(true)));
    (0..5).for_each(|i| assert_eq!(cluster.ask(i, &Request::get("/key/user1")).status, 404));
}

fn expect_user1(cluster: &Cluster, i: usize, value: &str) {
    let answer = cluster.ask(i, &Request::get("/key/user1"));
    assert_eq!(answer.status, 200, "node{i}: {}", answer.text());
    assert_eq!(answer.json(), serde_json::json!({ "user1": value }), "node{i}");
}

/// Runs the exact commands, with real curl and the default ports, in a separate network namespace where all ports are
/// free.
#[test]
fn commands_work_to_the_letter() {
    if !can_isolate("the README's commands to the letter") || !can_run(&["curl"]) {
        return;
    }
    // The script starts the nodes. This gives them a directory and a turn.
    let cluster = Cluster::prepare(&Plan::nodes(0));
    let page = as_page(&[FIRST_NODE, FIRST_CURLS, MORE_NODES, FIVE_CURLS].concat());
    // Without a terminal, curl would print its progress.
    walk_isolated(&cluster.dir(), "printf 'silent\\nshow-error\\n' > .curlrc", &page, WALK_LIMIT);
}

#[test]
fn the_readme_starts_its_nodes_with_these_commands() {
    let commands = format!("{FIRST_NODE}{MORE_NODES}").replace("./", "./target/debug/");
    assert!(include_str!("../../../README.md").contains(&commands), "{commands}");
}

/// Tests the functions that read the README's commands and compare their output.
#[test]
fn reader_of_walks() {
    let document = "
<!-- walk -->
```bash
# a remark
curl a
# => {\"revision\":…}
curl b
```
```bash
curl unmarked
```
<!-- walk -->
text between
```bash
curl too-far
```
";
    let found = steps(document);
    assert_eq!(
        found,
        [
            Step { command: "curl a".into(), expected: vec!["{\"revision\":…}".into()] },
            Step { command: "curl b".into(), expected: vec![] },
        ]
    );
    assert!(fits("{\"revision\":…}", "{\"revision\":12}"));
    assert!(!fits("{\"revision\":…}", "{\"revision\":12"));
    assert!(!fits("{}", "{} "));
    assert!(fits("a…b…c", "a12b34c") && !fits("a…b…c", "a12c"));
}
