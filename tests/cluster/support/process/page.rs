//! Runs the commands of a documentation page, and compares their output.
//!
//! [`walk`] runs them against a test cluster, with its ports. [`walk_isolated`] runs them unchanged, in a network namespace.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::{can_run, eventually, eventually_ok, http, skip, vaultdb, Cluster, Request};

/// Time limit for a node to become ready, or to exit.
const NODE_LIMIT: Duration = Duration::from_secs(30);
/// First HTTP port and first Raft port in the documents; node i uses the i-th port after it.
const PRINTED_HTTP: u16 = 11_000;
const PRINTED_RAFT: u16 = 12_000;
/// With these flags of `unshare`, a script has a network of its own, and its processes end with it.
const ISOLATED: [&str; 5] = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child=KILL"];
/// Precedes the output of each command of such a script.
const MARK: &str = "@@";
/// A failure shows this much of the end of each log.
const LOG_TAIL_BYTES: usize = 2_500;

/// A printed command and its documented output.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    pub command: String,
    /// The `# => …` lines after the command; if there are none, [`walk`] accepts any output.
    pub expected: Vec<String>,
}

/// The commands of every ```bash block after a `<!-- walk -->` line. A backslash continues a command.
pub fn steps(document: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let (mut marked, mut inside) = (false, false);
    for line in document.lines().map(str::trim) {
        if inside {
            if line == "```" {
                inside = false;
            } else if let Some(expected) = line.strip_prefix("# =>") {
                let step = steps.last_mut().expect("a command stands before what it prints");
                step.expected.push(expected.trim().to_owned());
            } else if let Some(step) = steps.last_mut().filter(|step| step.command.ends_with('\\')) {
                step.command.pop();
                step.command += line;
            } else if !line.is_empty() && !line.starts_with('#') {
                steps.push(Step { command: line.to_owned(), expected: Vec::new() });
            }
        } else if line == "<!-- walk -->" {
            marked = true;
        } else if line == "```bash" {
            inside = marked;
            marked = false;
        } else if !line.is_empty() {
            marked = false;
        }
    }
    steps
}

/// A page whose only content is a walk of these commands.
pub fn as_page(commands: &str) -> String {
    format!("<!-- walk -->\n```bash\n{commands}\n```\n")
}

/// Whether `line` matches `pattern`, in which `…` stands for any text.
pub fn fits(pattern: &str, line: &str) -> bool {
    let mut parts = pattern.split('…');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = line.strip_prefix(first) else { return false };
    let parts: Vec<&str> = parts.collect();
    let Some((last, middle)) = parts.split_last() else { return rest.is_empty() };
    for part in middle {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

fn all_fit(patterns: &[String], printed: &str) -> bool {
    printed.lines().count() == patterns.len()
        && patterns.iter().zip(printed.lines()).all(|(pattern, line)| fits(pattern, line.trim()))
}

/// Replaces the ports in a printed command with those of the cluster's nodes.
pub fn rewrite_ports(line: &str, cluster: &Cluster) -> String {
    let mut line = line.to_owned();
    for (i, node) in cluster.nodes.iter().enumerate() {
        let i = u16::try_from(i).expect("few nodes");
        line = line.replace(&format!(":{}", PRINTED_HTTP + i), &format!(":{}", node.http));
        line = line.replace(&format!(":{}", PRINTED_RAFT + i), &format!(":{}", node.raft));
    }
    line
}

/// Whether the tools that the pages use are installed. If not, the test is reported as skipped.
pub fn can_walk() -> bool {
    can_run(&["curl", "jq"])
}

/// The text of a page. Fails if it has a `curl` or `vaultdb` command outside a walk, which no test would run.
pub fn page(path: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path);
    let steps = steps(&text);
    for line in text.lines().map(str::trim) {
        let is_command = line.starts_with("curl ") || line.starts_with("vaultdb ");
        let is_of = |step: &Step| {
            line.strip_suffix('\\').map_or(step.command == line, |first| step.command.starts_with(first))
        };
        assert!(!is_command || steps.iter().any(is_of), "{path}: not run: {line}");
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
        let expected: Vec<String> = expected.iter().map(|line| rewrite_ports(line, cluster)).collect();
        assert!(
            expected.is_empty() || all_fit(&expected, &printed),
            "{line}\nprinted:\n{printed}\nexpected {expected:#?}"
        );
    }
    starting.drain(..).for_each(|node| wait_ready(cluster, node));
}

fn number_after(text: &str, line: &str) -> Option<usize> {
    line.split_once(text)?.1.get(..1)?.parse().ok()
}

/// The program runs in `home`, with the binary under test in its path.
pub fn command_in(home: &Path, program: &str) -> Command {
    let binaries = Path::new(env!("CARGO_BIN_EXE_vaultdb")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new(program);
    command.current_dir(home).env("HOME", home).env("PATH", path);
    command
}

/// Runs a script, and returns its output.
fn run(script: &str, home: &Path) -> String {
    let output = command_in(home, "bash").args(["-o", "pipefail", "-c", script]).output().unwrap();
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

/// Whether [`walk_isolated`] works here. If not, `what` is reported as skipped.
pub fn can_isolate(what: &str) -> bool {
    let probe = Command::new("unshare").args(ISOLATED).args(["ip", "link", "set", "lo", "up"]).output();
    let works = probe.is_ok_and(|output| output.status.success());
    if !works {
        skip(what, "unshare and ip cannot make a network namespace here");
    }
    works
}

/// Runs the script `setup` and then the steps of `text` in one shell. A step must print exactly what `text` shows, errors included.
pub fn walk_isolated(home: &Path, setup: &str, text: &str, limit: Duration) {
    let steps = steps(text);
    symlink(env!("CARGO_BIN_EXE_vaultdb"), home.join("vaultdb")).unwrap();
    fs::write(home.join("walk.sh"), script(setup, &steps)).unwrap();
    let out = fs::File::create(home.join("out")).unwrap();
    let mut child = command_in(home, "unshare")
        .args(ISOLATED)
        .args(["bash", "walk.sh"])
        .stdin(Stdio::null())
        .stdout(out.try_clone().unwrap())
        .stderr(out)
        .spawn()
        .unwrap();
    let ended = eventually_ok(limit, || child.try_wait().unwrap().ok_or("still running".to_owned()));
    if ended.is_err() {
        child.kill().unwrap();
        child.wait().unwrap();
    }
    let output = fs::read_to_string(home.join("out")).unwrap();
    assert!(ended.is_ok_and(|status| status.success()), "{output}\n{}", logs(home));
    let mut outputs = output.split(MARK).skip(1);
    for Step { command, expected } in steps.iter().filter(|step| !starts_node(&step.command)) {
        let printed = outputs.next().unwrap().strip_prefix('\n').unwrap();
        assert!(
            all_fit(expected, printed),
            "{command}\nprinted:\n{printed}\nexpected {expected:#?}\n{}",
            logs(home)
        );
    }
}

fn starts_node(command: &str) -> bool {
    command.trim_start_matches("./").starts_with("vaultdb -id ")
}

/// Nodes run in the background. Before any other command, all that were started are ready.
fn script(setup: &str, steps: &[Step]) -> String {
    let mut script = format!("set -u; ip link set lo up\n{setup}\n");
    // How often each node was started, and must have logged that it is ready.
    let mut starts = BTreeMap::new();
    for Step { command, .. } in steps {
        if starts_node(command) {
            let name = command.split(' ').nth(2).unwrap();
            // The shell opens the log of a background job in the child, which may run only after the first `grep`.
            writeln!(script, ": >>{name}.log\n{command} >>{name}.log 2>&1 &").unwrap();
            *starts.entry(name).or_insert(0) += 1;
            continue;
        }
        for (name, count) in &starts {
            writeln!(
                script,
                "until [ \"$(grep -c ' ready: http' {name}.log)\" = {count} ]; do sleep 0.1; done"
            )
            .unwrap();
        }
        // A node that is stopped must have exited before it is started again.
        let stopped = command.strip_prefix("kill -TERM ");
        stopped.iter().for_each(|pid| writeln!(script, "pid={pid}").unwrap());
        writeln!(script, "echo '{MARK}'\n{command} || echo \"exit code $?\"").unwrap();
        stopped.iter().for_each(|_| script += "wait \"$pid\"\n");
    }
    script + "exit 0\n"
}

fn logs(home: &Path) -> String {
    let tail = |path: &Path| {
        let text = fs::read_to_string(path).unwrap_or_default();
        let from = text.len().saturating_sub(LOG_TAIL_BYTES);
        format!("---- {}\n{}\n", path.display(), text.get(from..).unwrap_or(&text))
    };
    let paths = fs::read_dir(home).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension() == Some("log".as_ref())).map(|path| tail(&path)).collect()
}
