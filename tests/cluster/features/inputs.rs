//! Settings, secrets, tokens and certificates as people save them, in files and on standard input.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use vaultdb_kv::{unix_ms, ClusterSecrets};

use crate::support::access::CLUSTER_SECRET;
use crate::support::commands::{client, fails, input, succeeds};
use crate::support::{eventually, ports, vaultdb, Cluster, Node, Plan};

const START_LIMIT: Duration = Duration::from_secs(30);

/// As `>` writes it in Windows PowerShell.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Runs a node in `working_dir` until it is ready, and returns its log.
fn run_node(working_dir: &Path, configure: impl FnOnce(&mut Command) -> &mut Command) -> String {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::new("n", logs.path(), ports::free(), ports::free());
    let mut command = vaultdb();
    command.args(["-id=n", &format!("-haddr=:{}", node.http), &format!("-raddr=:{}", node.raft)]);
    node.spawn(configure(command.current_dir(working_dir)));
    eventually("the node is ready", START_LIMIT, || {
        node.log_text().contains("ready: http").then_some(()).ok_or_else(|| node.log_tail())
    });
    assert_eq!(node.terminate().code, Some(0));
    node.log_text()
}

#[test]
fn a_tilde_is_the_home_directory_unless_the_data_are_in_such_a_folder() {
    let (work, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = || {
        run_node(work.path(), |node| {
            node.args(["--config", "-"]).stdin(input(utf16("data_dir = \"~/vaultdata\"\n")));
            node.env("HOME", home.path()).env("VAULTDB_VERSION", "0.4.0").env("VAULTDB_\u{202e}X", "")
        })
    };
    let log = start();
    assert!(log.contains("VAULTDB_VERSION is not a setting") && log.contains(r"VAULTDB_\u202eX"), "{log}");
    assert!(home.path().join("vaultdata/wal").is_dir() && !work.path().join("~").exists());

    fs::create_dir(work.path().join("~")).unwrap();
    fs::rename(home.path().join("vaultdata"), work.path().join("~/vaultdata")).unwrap();
    assert!(start().contains("keeps using that"));
    assert!(!home.path().join("vaultdata").exists());
}

#[test]
fn a_backup_and_a_secret_come_from_standard_input() {
    let work = tempfile::tempdir().unwrap();
    let backup = fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/0.3.0/node.backup")).unwrap();
    let restore = |bytes: &[u8]| {
        let mut command = vaultdb();
        command.args(["restore", "-", "-id", "n", "data"]).current_dir(&work).stdin(input(bytes));
        command
    };
    fails(&mut restore(&backup[..backup.len() - 1]), 1, &["standard input"]);
    assert!(succeeds(&mut restore(&backup)).starts_with(b"data is restored from standard input"));

    run_node(work.path(), |node| {
        node.args(["--cluster-secret-file", "-", "--audit-log", "-", "data"])
            .stdin(input(utf16(CLUSTER_SECRET)))
    });
    assert!(!work.path().join("-").exists());
    let stored = fs::read_to_string(work.path().join("data/cluster-secret")).unwrap();
    assert_eq!(stored.trim(), CLUSTER_SECRET.trim());
}

#[test]
fn a_client_signs_in_with_files_from_windows_and_never_shows_a_token() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let admin = ClusterSecrets::parse(CLUSTER_SECRET).unwrap().admin_credential(unix_ms());
    let authority = utf16(&fs::read_to_string(cluster.nodes[0].data.join("ca.pem")).unwrap());
    fs::write(cluster.dir().join("ca.pem"), &authority).unwrap();
    let run = |args: &[&str], stdin: &[u8]| {
        let mut command = client(&cluster, args);
        command.env_remove("VAULTDB_TOKEN").env("HOME", cluster.dir()).stdin(input(stdin));
        command
    };
    succeeds(&mut run(
        &["--token-file", "-", "put", "a", "1", "--tls-ca=~/ca.pem"],
        &utf16(&format!("{admin}\n")),
    ));
    // A token among the arguments makes the program start again.
    assert!(
        succeeds(&mut run(&["get", "a", "--token", &admin, "--tls-ca", "-"], &authority)).starts_with(b"1")
    );
    fails(
        &mut run(&["get", "a", "--token-file", "-", "--tls-ca", "-"], admin.as_bytes()),
        2,
        &["two arguments"],
    );

    for args in
        [&["get", "a", "--token-file", &admin][..], &["get", "a", &admin], &["-id", "n", "-join", &admin]]
    {
        let stderr = String::from_utf8(run(args, b"").output().unwrap().stderr).unwrap();
        assert!(stderr.contains("vdbn_…") && !stderr.contains(&admin), "{stderr}");
    }

    for (flags, word) in
        [(["--read", "app/*"], "--literal"), (["--read", ""], "--read-all"), (["--write", ""], "--write-all")]
    {
        fails(client(&cluster, &["token", "create", "b"]).args(flags), 2, &[word]);
    }
    succeeds(&mut client(&cluster, &["token", "create", "b", "--read", "app/*", "--literal"]));
}
