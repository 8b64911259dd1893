//! The examples in the manual work as documented, and the programs in `clients/python/examples/` outlast the leader.

use std::process::Command;

use crate::support::commands::{variables, Running};
use crate::support::page::{can_walk, page, walk};
use crate::support::{can_run, Cluster};

#[test]
fn examples_for_one_node_print_what_they_show() {
    if can_walk() {
        for name in ["watches", "keys", "configuration"] {
            walk(&mut Cluster::start(1), &page(&format!("docs/develop/{name}.md")));
        }
    }
}

#[test]
fn reference_examples_print_what_they_show() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::start(3);
    for name in [
        "reference/http",
        "reference/errors",
        "reference/metrics",
        "operate/monitoring",
        "internals/benchmarks",
    ] {
        walk(&mut cluster, &page(&format!("docs/{name}.md")));
    }
}

fn start_program(cluster: &Cluster, args: &[&str]) -> Running {
    let mut python = Command::new("python3");
    python.arg("-B").args(args).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/examples"));
    python.env("PYTHONPATH", "..").envs(variables(cluster));
    Running::start(python)
}

#[test]
fn both_programs_go_on_after_the_leader_is_killed() {
    if !can_run(&["python3"]) {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.must_put(0, "shop/color", "blue");
    let config = start_program(&cluster, &["live_config.py"]);
    config.line_with("{'color': 'blue'}");
    let first = start_program(&cluster, &["discovery.py", "a:80"]);
    first.line_with("leading");
    let second = start_program(&cluster, &["discovery.py", "b:80"]);
    let before = first.line_with(": a:80 b:80");

    let old = cluster.leader();
    cluster.kill9(old);
    cluster.must_put(cluster.wait_for_leader_other_than(old), "shop/color", "red");
    config.line_with("{'color': 'red'}");
    assert_eq!(second.line(), "following a:80");
    drop(first);
    let after = second.line_with(": b:80");
    let fence = |line: &str| line.split([' ', ':']).nth(3).unwrap().parse::<u64>().unwrap();
    assert!(fence(&after) > fence(&before), "{before}, {after}");
}
