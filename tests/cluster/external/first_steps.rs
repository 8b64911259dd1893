//! The README and the quickstart work as written, from `make dev` to Ctrl-C.
//!
//! They run in a directory with the real Makefile, where nothing is installed or compiled. The nodes get free ports, since the
//! user may have a cluster on the documented ones.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{kill_process_group, Pid, Signal};

use crate::features::dev::{listed_nodes, DEV_PORTS};
use crate::support::commands::succeeds;
use crate::support::page::{as_page, can_walk, page, steps, walk};
use crate::support::{can_run, eventually, Cluster, Plan};

const QUICKSTART: &str = "docs/start/quickstart.md";
/// Longer than `vaultdb dev` waits for its nodes.
const LIMIT: Duration = Duration::from_secs(90);

/// Puts the binary where a real build would.
const CARGO: &str = r#"
case "$*" in *--release*) dir=target/release ;; *) dir=target/debug ;; esac
mkdir -p $dir && cp prebuilt $dir/vaultdb"#;
const PREBUILT: &str = concat!(
    "if [ \"$1\" = dev ]; then set -- \"$@\" --port 0; fi\n",
    "exec '",
    env!("CARGO_BIN_EXE_vaultdb"),
    "' \"$@\""
);
/// Hides every other `vaultdb`, so that only the page's own `PATH` can lead to one.
const NOT_FOUND: &str = "echo 'vaultdb: command not found' >&2; exit 127";
const USE_STAND_INS: &str = r#"export PATH="$PWD/bin:$PATH""#;

fn make_clone(dir: &Path) {
    fs::write(dir.join("Makefile"), include_str!("../../../Makefile")).unwrap();
    let stand_ins = [
        ("scripts/install-deps.sh", ""),
        ("scripts/cached-dependencies.sh", ""),
        ("bin/cargo", CARGO),
        ("bin/vaultdb", NOT_FOUND),
        ("prebuilt", PREBUILT),
    ];
    for (name, script) in stand_ins {
        let file = dir.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

/// Runs a line in the clone, without the variables of the `make` and `cargo` that run this test.
fn shell(dir: &Path, line: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", &format!("{USE_STAND_INS}; {line}")]).current_dir(dir).stdin(Stdio::null());
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("TMPDIR", dir);
    command
}

/// The lines of the first code block, without their comments.
fn first_commands(text: &str) -> Vec<&str> {
    let block = text.split("```").nth(1).expect("the page has a code block");
    block.lines().skip(1).map(|line| line.split('#').next().unwrap().trim()).collect()
}

/// Interrupts a process group when dropped, so that a failed test leaves no nodes either.
struct CtrlC(Pid);

impl Drop for CtrlC {
    fn drop(&mut self) {
        // This fails only if all processes have exited.
        let _ = kill_process_group(self.0, Signal::INT);
    }
}

/// The command lines that name a path in `dir`.
fn processes_in(dir: &Path) -> Vec<String> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(dir.to_str().unwrap())).collect()
}

/// Starts the nodes with the first command of `text`, and runs its examples as if in a second terminal.
fn follow(text: &str) {
    if !can_walk() || !can_run(&["make"]) {
        return;
    }
    let _ports = DEV_PORTS.lock();
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    let dir = cluster.dir();
    make_clone(&dir);

    // The first terminal takes the place of node0's process.
    let terminal = &mut cluster.nodes[0];
    terminal.spawn(shell(&dir, first_commands(text)[0]).process_group(0));
    let ctrl_c = CtrlC(Pid::from_raw(terminal.pid().unwrap() as i32).unwrap());
    let output = eventually("the nodes are ready", LIMIT, || match terminal.log_text() {
        output if output.contains("ready: http://localhost:") => Ok(output),
        output => Err(output),
    });
    let nodes = listed_nodes(&output);
    assert_eq!(nodes.len(), cluster.nodes.len(), "{output}");
    for (node, (port, _)) in cluster.nodes.iter_mut().zip(&nodes) {
        node.http = *port;
    }

    let (_, first_pid) = nodes[0];
    let examples = text.replace("NODE0_PID", &first_pid.to_string());
    walk(&mut cluster, &(as_page(USE_STAND_INS) + &examples));

    // The page may have killed one node.
    assert!(processes_in(&dir).len() >= nodes.len() - 1, "the running nodes were not found");
    drop(ctrl_c);
    cluster.nodes[0].reap(LIMIT);
    // This looks for processes, because another test may already use their ports.
    let survivors = processes_in(&dir);
    assert!(survivors.is_empty(), "these nodes outlived Ctrl-C: {survivors:?}");
}

#[test]
fn the_readme_works_in_a_new_clone() {
    follow(&page("README.md"));
}

#[test]
fn the_quickstart_works_in_a_new_clone() {
    follow(&page(QUICKSTART));
}

/// The reader leaves the README at its first link to the quickstart, and keeps the nodes and their keys.
#[test]
fn the_quickstart_works_after_the_readme() {
    let readme = page("README.md");
    let (opening, _) = readme.split_once(QUICKSTART).expect("the README links to the quickstart");
    assert!(!steps(opening).is_empty(), "the README has no example before that link");
    follow(&format!("{opening}\n{}", page(QUICKSTART)));
}

#[test]
fn the_readme_opens_with_make_dev_and_make_test() {
    assert_eq!(first_commands(&page("README.md")), ["make dev", "make test"]);
    if can_run(&["make"]) {
        let dir = tempfile::tempdir().unwrap();
        make_clone(dir.path());
        // A test cannot run the tests, so this shows only that the target exists.
        succeeds(&mut shell(dir.path(), "make --dry-run test"));
    }
}
