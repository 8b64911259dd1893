//! Runs the commands of a documentation page against a test cluster, and compares their output.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::walk::{fits, has, rewrite_ports, steps, Step};
use crate::support::{eventually, http, skip, vaultdb, Cluster, Request};

/// Time limit for a node to become ready, or to exit.
const NODE_LIMIT: Duration = Duration::from_secs(30);

/// Whether the tools that the pages use are installed. If not, the test is reported as skipped.
pub fn can_walk() -> bool {
    let has_tools = has("curl") && has("jq");
    if !has_tools {
        skip("the commands of the documentation", "curl or jq is not installed");
    }
    has_tools
}

/// The text of a page. Fails if it has a `curl` or `vaultdb` command outside a walk, which no test would run.
pub fn page(path: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path);
    let steps = steps(&text);
    for line in text.lines().map(str::trim) {
        let is_command = line.starts_with("curl ") || line.starts_with("vaultdb ");
        assert!(!is_command || steps.iter().any(|step| step.command == line), "{path}: not run: {line}");
    }
    text
}

/// The text between a heading and the next one.
pub fn section(path: &str, title: &str) -> String {
    let text = page(path);
    let (_, rest) = text.split_once(&format!("## {title}\n")).expect(title);
    rest[..rest.find("\n##").unwrap_or(rest.len())].to_owned()
}

/// Runs the steps of `text`. Started nodes keep running; the next step waits until they are ready.
pub fn walk(cluster: &mut Cluster, text: &str) {
    let steps = steps(text);
    assert!(!steps.is_empty(), "no walk in {text}");
    let home = cluster.dir();
    let mut exports = rewrite_ports("export VAULTDB_ENDPOINTS=localhost:11000\n", cluster);
    let mut starting = Vec::new();
    for Step { command, expected } in steps {
        let line = rewrite_ports(&command, cluster);
        if line.starts_with("export ") {
            exports += &format!("{line}\n");
            continue;
        }
        if let Some(node) = number_after("vaultdb -id node", &line) {
            let line = line.replace("~/", &format!("{}/", home.display()));
            cluster.nodes[node].spawn(vaultdb().args(line.split_whitespace().skip(1)));
            starting.push(node);
            continue;
        }
        starting.drain(..).for_each(|node| wait_ready(cluster, node));
        let printed = run(&format!("{exports}{line}"), &home);
        if let Some(node) = number_after("~/node", &line).filter(|_| line.starts_with("kill ")) {
            cluster.nodes[node].reap(NODE_LIMIT);
        }
        let lines: Vec<&str> = printed.lines().map(str::trim).collect();
        let expected: Vec<String> = expected.iter().map(|line| rewrite_ports(line, cluster)).collect();
        let is_same =
            lines.len() == expected.len() && expected.iter().zip(&lines).all(|(e, line)| fits(e, line));
        assert!(expected.is_empty() || is_same, "{line}\nprinted  {lines:#?}\nexpected {expected:#?}");
    }
    starting.drain(..).for_each(|node| wait_ready(cluster, node));
}

fn number_after(text: &str, line: &str) -> Option<usize> {
    line.split_once(text)?.1.get(..1)?.parse().ok()
}

/// Runs a script in `home`, with the binary under test in its path; returns its output.
fn run(script: &str, home: &Path) -> String {
    let binaries = Path::new(env!("CARGO_BIN_EXE_vaultdb")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-o", "pipefail", "-c", script]).current_dir(home).env("HOME", home).env("PATH", path);
    let output = shell.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{script}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

fn wait_ready(cluster: &mut Cluster, node: usize) {
    eventually(&format!("node{node} is ready"), NODE_LIMIT, || {
        let node = &mut cluster.nodes[node];
        if let Some(code) = node.exited() {
            panic!("{} ended with {code:?}:\n{}", node.name, node.log_tail());
        }
        match http::send(node.http, &Request::get("/readyz?verbose")).map_err(|f| f.to_string())? {
            ready if ready.status == 200 => Ok(()),
            other => Err(other.text()),
        }
    });
}
