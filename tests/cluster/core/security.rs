//! Secure clusters as operators use them: from the command line.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::support::http::certificate_of;
use crate::support::{eventually, ports, vaultdb, Cluster, Node, Plan, Request};

const READY_LIMIT: Duration = Duration::from_secs(60);
const RENEWAL_LIMIT: Duration = Duration::from_secs(60);

/// A client command for node `i`, signed in with the cluster secret.
fn client(cluster: &Cluster, i: usize, args: &[&str]) -> Command {
    let node = &cluster.nodes[i];
    let mut command = vaultdb();
    command.args(args).env("VAULTDB_TLS_CA", node.data.join("ca.pem"));
    command.env("VAULTDB_ENDPOINTS", cluster.join_flag(i));
    command.env("VAULTDB_TOKEN", run(vaultdb().args(["token", "admin"]).arg(&node.data)).trim());
    command
}

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the binary runs");
    let (text, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {text}{error}");
    text.into_owned()
}

fn wait_ready(cluster: &Cluster, i: usize) {
    let url = format!("https://localhost:{}/readyz", cluster.port(i));
    eventually(&format!("node{i} is ready"), READY_LIMIT, || {
        let ca = cluster.nodes[i].data.join("ca.pem");
        let output = vaultdb().args(["probe", "--url", &url, "--tls-ca"]).arg(ca).output().expect("it runs");
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    });
}

/// Two nodes: the first has a given secret, the second joins with a token. Each needs the other one to be ready.
fn start_secure() -> Cluster {
    let mut cluster = Cluster::prepare(&Plan::nodes(2));
    let secret = cluster.dir().join("secret");
    fs::write(&secret, "0123456789abcdef0123456789abcdef").expect("written");
    cluster.nodes[0].flags = vec!["--cluster-secret-file".into(), secret.display().to_string()];
    cluster.start_node(0, None);
    wait_ready(&cluster, 0);
    let token = run(&mut client(&cluster, 0, &["token", "create", "--join"]));
    cluster.nodes[1].flags = vec!["--join-token".into(), token.trim().into()];
    let join = cluster.join_flag(0);
    cluster.start_node(1, Some(&join));
    wait_ready(&cluster, 1);
    cluster
}

#[test]
fn client_commands_work_over_tls() {
    let cluster = start_secure();
    let args = [
        "bench",
        "--prefill",
        "--keys",
        "500",
        "--connections",
        "4",
        "--duration",
        "500ms",
        "--warmup",
        "0s",
    ];
    let endpoints = [cluster.join_flag(0), cluster.join_flag(1)].join(",");
    let printed =
        run(client(&cluster, 1, &args).args(["mixed", "--output", "json", "--endpoints", &endpoints]));
    let run_json = &serde_json::from_str::<serde_json::Value>(&printed).expect("JSON")["runs"][0];
    assert_eq!(run_json["errors"], 0, "{printed}");

    let backup = cluster.dir().join("backup");
    let saved = run(client(&cluster, 1, &["backup", "save", "--from", &cluster.join_flag(1)]).arg(&backup));
    assert!(saved.contains("keys: 500"), "{saved}");
    assert_eq!(others_can_access(&backup), Vec::<String>::new());

    // The variable of the node is enough, as in its container.
    let mut probe = vaultdb();
    probe.arg("probe").env("VAULTDB_DATA_DIR", &cluster.nodes[1].data);
    run(probe.env("VAULTDB_HADDR", format!("localhost:{}", cluster.port(1))));
    let without_token =
        client(&cluster, 0, &["token", "list"]).env_remove("VAULTDB_TOKEN").output().expect("it runs");
    assert!(
        String::from_utf8_lossy(&without_token.stderr).contains("401 unauthenticated"),
        "{without_token:?}"
    );
}

/// Each is valid for 4 s here. Every request opens a connection, and so checks the certificate.
#[test]
fn certificates_are_renewed_without_a_failed_request() {
    let short = ("VAULT_FAILPOINT", "certificate-lifetime-ms:4000".to_owned());
    let cluster = Cluster::start_plan(&Plan { secure: true, env: vec![short], ..Plan::nodes(3) });
    let mut seen = BTreeSet::new();
    eventually("the first certificate expires", RENEWAL_LIMIT, || {
        for i in 0..3 {
            cluster.must_put(i, "k", "v");
        }
        seen.insert(certificate_of(cluster.port(0)).expect("a valid certificate"));
        if seen.len() > 3 {
            Ok(())
        } else {
            Err(format!("{} certificates", seen.len()))
        }
    });
}

/// Returns the value of `Authorization`.
fn create_token(cluster: &Cluster, i: usize, name: &str) -> String {
    let created =
        cluster.ask(i, &Request::post("/v1/tokens", format!(r#"{{"name":"{name}","admin":true}}"#)));
    format!("Bearer {}", created.json()["token"].as_str().unwrap_or_else(|| panic!("{}", created.text())))
}

/// Also by a node that was cut off, and so cannot have heard of the revocation.
#[test]
fn revoked_token_is_refused_by_all_nodes_once_acknowledged() {
    let cluster = Cluster::start_plan(&Plan { secure: true, links: true, ..Plan::nodes(3) });
    let leader = cluster.leader();
    let (follower, cut_off) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.must_put(leader, "k", "v");
    let [revoked, kept] = ["revoked", "kept"].map(|name| create_token(&cluster, leader, name));
    let get = |i, target: &str, token: &str| {
        cluster.ask(i, &Request::get(target).header("Authorization", token)).status
    };
    for i in [leader, follower, cut_off] {
        assert_eq!(get(i, "/v1/kv/k", &revoked), 200);
    }

    let links = cluster.links.as_ref().expect("planned");
    links.cut(&[cut_off], &[leader, follower]);
    assert_eq!(cluster.ask(leader, &Request::delete("/v1/tokens/revoked")).status, 200);
    // The handler of this route needs no leader, so only the check of the token can refuse it.
    assert_eq!(get(cut_off, "/v1/cluster-secret?timeout=200ms", &revoked), 503);
    assert_eq!([leader, follower].map(|i| get(i, "/v1/cluster-secret", &revoked)), [401, 401]);
    for target in ["/status", "/metrics", "/v1/kv/k?consistency=stale"] {
        assert_eq!(get(cut_off, target, &kept), 200, "{target} needs no quorum");
    }

    links.heal();
    let write = Request::put("/v1/kv/k?timeout=10s", "stolen").header("Authorization", &revoked);
    assert_eq!(cluster.ask(cut_off, &write).status, 401);
}

#[test]
fn node_with_a_revoked_join_token_exits() {
    let cluster = start_secure();
    let token = run(&mut client(&cluster, 0, &["token", "create", "late", "--join"]));
    run(&mut client(&cluster, 0, &["token", "revoke", "late"]));
    let mut late = Node::new("late", &cluster.dir(), ports::free(), ports::free());
    late.flags = vec!["--join-token".into(), token.trim().into()];
    late.start(Some(&cluster.join_flag(0)));
    assert_eq!(late.reap(READY_LIMIT).code, Some(1));
    assert!(late.log_text().contains("vaultdb token create --join"), "{}", late.log_text());
}

#[test]
fn the_secret_is_replaced_while_the_cluster_runs() {
    let mut cluster = start_secure();
    let old = fs::read_to_string(cluster.nodes[1].data.join("cluster-secret")).expect("the secret");
    let new = "fedcba9876543210fedcba9876543210\n".to_owned();
    cluster.nodes.iter_mut().for_each(|node| node.flags.clear());
    for secrets in [format!("{old}{new}"), format!("{new}{old}"), new] {
        for i in 0..2 {
            assert_eq!(cluster.terminate(i).code, Some(0));
            fs::write(cluster.nodes[i].data.join("cluster-secret"), &secrets).expect("written");
            cluster.restart(i);
            // That takes both nodes.
            wait_ready(&cluster, i);
        }
    }
    // Nobody is locked out.
    run(&mut client(&cluster, 0, &["token", "create", "root", "--admin"]));
}

/// Everything below `path` that other users of the machine can access.
fn others_can_access(path: &Path) -> Vec<String> {
    let mode = fs::symlink_metadata(path).map_or(0, |file| file.permissions().mode());
    let mut found = Vec::new();
    if mode & 0o077 != 0 {
        found.push(format!("{} ({mode:o})", path.display()));
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        found.extend(others_can_access(&entry.path()));
    }
    found
}

#[test]
fn other_users_see_neither_files_nor_tokens() {
    let mut cluster = start_secure();
    for node in &cluster.nodes {
        assert_eq!(others_can_access(&node.data), Vec::<String>::new());
    }
    let pid = cluster.nodes[1].pid().expect("it runs");
    let process = fs::read_to_string(format!("/proc/{pid}/cmdline")).expect("its arguments");
    assert!(process.contains("node1") && !process.contains("vdbj_"), "{process}");
    assert!(!cluster.nodes[1].log_text().contains("vdbj_"), "{}", cluster.nodes[1].log_text());

    cluster.terminate(1);
    let data = cluster.nodes[1].data.clone();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).expect("changed");
    cluster.restart(1);
    wait_ready(&cluster, 1);
    let advice = format!("run chmod -R go= \"{}\"", data.display());
    assert!(cluster.nodes[1].log_text().contains(&advice), "{}", cluster.nodes[1].log_text());
}

/// Nothing listens by then. The error names the address and both ways out.
#[test]
fn a_public_node_starts_only_secure_or_insecure() {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    let public = ["--advertise-haddr", "node0.example.org:11000"];
    let refused = |cluster: &Cluster, flags: &[&str]| {
        let node = &cluster.nodes[0];
        let addresses =
            [format!("-haddr=localhost:{}", node.http), format!("-raddr=localhost:{}", node.raft)];
        let output = vaultdb()
            .args(["-id", "node0"])
            .args(addresses)
            .args(public)
            .args(flags)
            .arg(&node.data)
            .output();
        let output = output.expect("it runs");
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(error.contains("node0.example.org:11000") && error.contains("--insecure"), "{error}");
        error
    };
    assert!(refused(&cluster, &["-join", ":1"]).contains("--join-token"));
    assert!(!cluster.nodes[0].data.join("cluster-secret").exists());

    cluster.start_node(0, None);
    cluster.wait_formed();
    cluster.terminate(0);
    assert!(refused(&cluster, &[]).contains("Secure an existing cluster"));
    cluster.nodes[0].flags =
        [&public[..], &["--insecure"]].concat().iter().map(|flag| (*flag).into()).collect();
    cluster.restart(0);
    cluster.wait_formed();
}
