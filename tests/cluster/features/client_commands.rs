//! `vaultdb get`, `put`, `del`, `ls`, `status`, `members`, `leader` and `lease`, and the commands in docs/reference/commands.md.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{json, Value};

use crate::support::commands::{client, fails, input, succeeds, variables};
use crate::support::page::{fits, rewrite_ports, steps, Step};
use crate::support::{eventually, ports, vaultdb, Cluster, Plan};

const NOTICE_LIMIT: Duration = Duration::from_secs(30);
const EXIT_LIMIT: Duration = Duration::from_secs(30);

fn json_of(cluster: &Cluster, args: &[&str]) -> Value {
    serde_json::from_slice(&succeeds(client(cluster, &["--output", "json"]).args(args))).unwrap()
}

#[test]
fn keys_and_values_keep_every_byte() {
    let cluster = Cluster::start(1);
    let all: Vec<u8> = (0..=255).collect();
    for key in [&b"."[..], b"..", b"a//b", b"a/../b", b"/", b"%2F +?#", b"--token", &all[1..]] {
        let command = |name| {
            let mut command = client(&cluster, &[name, "--"]);
            command.arg(OsStr::from_bytes(key));
            command
        };
        let encoded: String = key.iter().map(|byte| format!("%{byte:02X}")).collect();
        for value in [&b""[..], &all, b"line\n"] {
            succeeds(command("put").arg("-").stdin(input(value)));
            fails(command("put").stdin(input("unasked")), 2, &["the value is missing"]);
            let stored = cluster.get(0, &encoded, "");
            assert_eq!((stored.status, &stored.body[..]), (200, value), "{encoded}");
            assert_eq!(succeeds(&mut command("get")), value);
        }
        assert_eq!(String::from_utf8(succeeds(&mut command("ls"))).unwrap().lines().count(), 1);
        succeeds(&mut command("del"));
        fails(&mut command("get"), 3, &["key not found"]);
    }
    for value in ["-12", ""] {
        let revision = json_of(&cluster, &["put", "k", value])["revision"].clone();
        assert_eq!(
            json_of(&cluster, &["get", "k"]),
            json!({ "key": "k", "value": value, "revision": revision })
        );
    }
    fails(
        client(&cluster, &["put", "k", "-"]).stdin(input(vec![0; (1536 << 10) + 1])),
        1,
        &["value_too_large"],
    );
    fails(&mut client(&cluster, &["del", "k", "--if-revision", "1"]), 1, &["not applied"]);
    fails(client(&cluster, &["ls"]).stdout(File::create("/dev/full").unwrap()), 1, &["cannot write"]);
    for existed in [true, false] {
        assert_eq!(json_of(&cluster, &["del", "k"])["deleted"], existed);
    }
    assert_eq!(json_of(&cluster, &["ls"])["items"], json!([]));
}

#[test]
fn a_prefix_is_read_with_its_values() {
    let cluster = Cluster::start(1);
    let first = cluster.must_put(0, "a/1", "two\nlines");
    cluster.must_put(0, "b", "other");
    assert_eq!(
        succeeds(&mut client(&cluster, &["get", "--prefix", ""])),
        b"a/1 = \"two\\nlines\"\nb = other\n"
    );
    assert_eq!(succeeds(&mut client(&cluster, &["get", "--prefix", "none"])), b"");
    assert_eq!(
        json_of(&cluster, &["get", "", "--prefix", "--revision", &first.to_string()]),
        json!({ "items": [{ "key": "a/1", "value": "two\nlines", "revision": first }], "revision": first })
    );
}

#[test]
fn leases_are_listed_beyond_one_page_and_revoked_with_their_keys() {
    let cluster = Cluster::start(1);
    for number in 0..100 {
        assert_eq!(cluster.put(0, &format!("other/{number}"), "", "ttl=1h").status, 200);
    }
    let granted = json_of(&cluster, &["lease", "grant", "1h"]);
    let id = granted["lease"].as_str().unwrap();
    succeeds(&mut client(&cluster, &["put", "k", "v", "--lease", id]));
    let listed = json_of(&cluster, &["lease", "list"]);
    let leases = listed["leases"].as_array().unwrap();
    let own = leases.iter().find(|lease| lease["lease"] == id).unwrap();
    assert_eq!((leases.len(), &own["keys"]), (101, &json!([{ "key": "k" }])));
    assert_eq!(json_of(&cluster, &["lease", "renew", id]), json!({ "lease": id, "ttl_ms": 3_600_000 }));
    for existed in [true, false] {
        assert_eq!(json_of(&cluster, &["lease", "revoke", id]), json!({ "revoked": existed }));
    }
    assert_eq!(cluster.must_get(0, "k"), None);
    fails(&mut client(&cluster, &["lease", "renew", id]), 1, &["has ended"]);
    fails(&mut client(&cluster, &["lease", "show", id]), 1, &["lease_not_found"]);
    fails(&mut client(&cluster, &["lease", "grant", "60"]), 2, &["unit"]);
    fails(&mut client(&cluster, &["lease"]), 2, &["grant, list"]);
}

#[test]
fn the_leadership_moves_and_a_node_is_removed_through_itself() {
    let mut cluster = Cluster::start(3);
    let old = cluster.leader();
    let at_old = ["--endpoints".to_owned(), cluster.join_flag(old)];
    let run = |args: &[&str]| String::from_utf8(succeeds(client(&cluster, args).args(&at_old))).unwrap();
    assert_eq!(run(&["leader"]), format!("node{old}\n"));
    let moved = run(&["leader", "move"]);
    assert_eq!(moved, format!("node{} is the leader\n", cluster.wait_for_leader_other_than(old)));
    let name = format!("node{old}");
    assert_eq!(run(&["members", "promote", &name]), format!("{name} is already a voter\n"));
    fails(&mut client(&cluster, &["leader", "move", "nobody"]), 1, &["not applied", "nobody"]);
    fails(&mut client(&cluster, &["members", "remove", "a/b"]), 2, &["a/b"]);
    assert_eq!(run(&["members", "remove", &name]), format!("{name} is removed\n"));
    assert_eq!(cluster.nodes[old].reap(EXIT_LIMIT).code, Some(1));
}

#[test]
fn mistakes_get_advice() {
    let nobody = format!("localhost:{}", ports::free());
    for args in [&["status"][..], &["get", "k"], &["put", "k", "v"], &["export"]] {
        let named = [nobody.as_str(), "connection refused", "vaultdb dev", "--endpoints"];
        fails(vaultdb().args(args).env("VAULTDB_ENDPOINTS", format!("http://{nobody}")), 1, &named);
    }
    fails(&mut vaultdb(), 2, &["vaultdb dev", "--help"]);
    fails(vaultdb().arg("stauts"), 2, &["did you mean \"status\""]);
    fails(vaultdb().args(["get", ""]), 2, &["at least one byte"]);
    fails(vaultdb().args(["ls", "--output", "xml"]), 2, &["text, json"]);
    fails(vaultdb().args(["ls", "--timeout", "0s"]), 2, &["flag --timeout"]);
}

#[test]
fn a_secure_cluster_needs_its_authority_and_a_grant() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let created = json_of(&cluster, &["token", "create", "app", "--write", "app/"]);
    let token = created["token"].as_str().unwrap();
    succeeds(&mut client(&cluster, &["put", "app/k", "v", "--token", token]));
    assert_eq!(json_of(&cluster, &["members", "--token", token])["members"][0]["name"], "node0");
    fails(&mut client(&cluster, &["put", "k", "v", "--token", token]), 1, &["not applied", "forbidden"]);
    // The program starts again to hide the token, so it must not have read its input before.
    let authority = File::open(cluster.nodes[0].data.join("ca.pem")).unwrap();
    succeeds(client(&cluster, &["get", "app/k", "--tls-ca", "-", "--token", token]).stdin(authority));
    fails(&mut client(&cluster, &["get", "app/k", "--token", "not a token"]), 2, &["flag --token"]);
    fails(&mut client(&cluster, &["token", "revoke", "a/b"]), 2, &["not the name of a token"]);
    let mut get = client(&cluster, &["get", "app/k"]);
    assert_eq!(succeeds(&mut get), b"v");
    fails(get.env_remove("VAULTDB_TOKEN"), 1, &["unauthenticated", "--token"]);
    fails(get.env_remove("VAULTDB_TLS_CA"), 1, &["https", "--tls-ca"]);
    let plain = Cluster::start_plan(&Plan::nodes(1));
    fails(
        &mut client(&cluster, &["ls", "--endpoints", &plain.join_flag(0)]),
        1,
        &["does not use TLS", "--tls-ca"],
    );
}

#[test]
fn commands_fail_over_and_apply_a_write_once() {
    let mut cluster = Cluster::start(3);
    cluster.pause(0);
    succeeds(&mut client(&cluster, &["put", "first", "1", "--timeout", "30s"]));
    assert_ne!(json_of(&cluster, &["status"])["node"]["name"], "node0");

    // It dies between applying the write and answering. Applied again, the condition would fail.
    cluster.kill9(0);
    cluster.nodes[0].env = vec![("VAULT_FAILPOINT", "answer-unwritten:1".into())];
    cluster.restart(0);
    cluster.wait_formed();
    succeeds(&mut client(&cluster, &["put", "once", "2", "--if-absent", "--timeout", "30s"]));
    cluster.nodes[0].reap(EXIT_LIMIT);

    cluster.restart(0);
    cluster.wait_formed();
    let alone = ["put", "lost", "3", "--timeout", "5s", "--endpoints", &cluster.join_flag(0)];
    fails(&mut client(&cluster, &alone), 1, &["outcome unknown", "check its effect"]);
    assert_eq!(succeeds(&mut client(&cluster, &["ls"])), b"first\nlost\nonce\n");

    cluster.kill9(cluster.wait_for_leader_other_than(0));
    eventually("status shows the lost quorum", NOTICE_LIMIT, || {
        let status = String::from_utf8(succeeds(&mut client(&cluster, &["status"]))).unwrap();
        let has_no_leader = status.contains("(unreachable), term") || status.contains("none, term");
        (has_no_leader && status.contains("1 of 3 reachable, 2 needed (no quorum)"))
            .then_some(())
            .ok_or(status)
    });
    fails(&mut client(&cluster, &["leader"]), 1, &["reaches no leader"]);
}

#[test]
fn the_cli_page_works_to_the_letter() {
    let cluster = Cluster::start(1);
    let page = rewrite_ports(include_str!("../../../docs/reference/commands.md"), &cluster);
    let binaries = Path::new(env!("CARGO_BIN_EXE_vaultdb")).parent().unwrap();
    for Step { command, expected } in steps(&page) {
        let output = Command::new("bash")
            .args(["-o", "pipefail", "-c", &format!("exec 2>&1; {command}")])
            .current_dir(cluster.dir())
            .env_clear()
            .envs(variables(&cluster))
            .env("HOME", cluster.dir())
            .env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()))
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let is_documented = expected.is_empty() || fits(&expected.join("\n"), printed.trim_end());
        assert!(output.status.success() && is_documented, "{command}\n{printed}");
    }
}
