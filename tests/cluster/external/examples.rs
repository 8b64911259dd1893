//! The examples in the README, the quickstart and the reference pages work as documented.

use std::process::Command;
use std::time::Duration;

use crate::support::page::{can_walk, page, walk};
use crate::support::{eventually, Cluster, Plan};

/// Longer than `vaultdb dev` waits for its nodes.
const READY_LIMIT: Duration = Duration::from_secs(90);

/// Runs the command of `make dev` on free ports, as the process of node 0. Returns the process ID of the real node0.
fn make_dev(cluster: &mut Cluster) -> String {
    let recipe = Command::new("make")
        .args(["--dry-run", "--no-print-directory", "--assume-old=build-dev", "dev"])
        .arg(concat!("BINARY=", env!("CARGO_BIN_EXE_vaultdb")))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    let script = format!("{} --port 0", String::from_utf8_lossy(&recipe.stdout).trim());
    let dir = cluster.dir();
    cluster.nodes[0].spawn(Command::new("bash").args(["-c", &script]).env("TMPDIR", dir));
    let output = eventually("make dev is ready", READY_LIMIT, || match cluster.nodes[0].log_text() {
        output if output.contains("ready: http://localhost:") => Ok(output),
        output => Err(output),
    });
    let rows = output.lines().filter_map(|line| line.split_once("localhost:")?.1.split_once("  pid "));
    let rows: Vec<_> = rows.collect();
    assert_eq!(rows.len(), cluster.nodes.len(), "{output}");
    for (node, (port, _)) in cluster.nodes.iter_mut().zip(&rows) {
        node.http = port.parse().unwrap();
    }
    rows[0].1.to_owned()
}

#[test]
fn readme_and_quickstart_work_after_make_dev() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    let pid = make_dev(&mut cluster);
    walk(&mut cluster, &page("README.md"));
    walk(&mut cluster, &page("docs/quickstart.md").replace("NODE0_PID", &pid));
    assert_eq!(cluster.nodes[0].terminate().code, Some(0));
}

#[test]
fn watch_examples_print_what_they_show() {
    if can_walk() {
        walk(&mut Cluster::start(1), &page("docs/watch.md"));
    }
}

#[test]
fn reference_examples_print_what_they_show() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::start(3);
    // The README shows the revisions of a new cluster.
    for name in ["http", "errors", "metrics", "monitoring", "coming-from", "internals/benchmarks"] {
        walk(&mut cluster, &page(&format!("docs/{name}.md")));
    }
}
