//! The data directories, backups and archives of every release open in this one, whole. `tests/releases/README.md` describes them.

use std::path::Path;
use std::process::Command;

use serde_json::{json, Value};

use crate::support::cluster::{CONVERGE_LIMIT, FORM_LIMIT};
use crate::support::commands::{fails, input, succeeds};
use crate::support::frozen::{assert_same, releases, releases_since, Frozen, KEY_FILE};
use crate::support::{access, eventually, http, vaultdb, Cluster, Plan, Request};

/// More than a migration has.
const STEPS_MAX: usize = 20;

fn list(cluster: &Cluster, node: usize, target: &str, field: &str) -> Vec<Value> {
    eventually(&format!("node{node} answers {target}"), FORM_LIMIT, || {
        let answer = cluster.send(node, &Request::get(target)).map_err(|failure| failure.to_string())?;
        match answer.status {
            200 => Ok(answer.json()[field].as_array().unwrap().clone()),
            _ => Err(answer.text()),
        }
    })
}

/// What a backup has, too. The keys that tests add begin with a byte after all others.
fn check_keys(cluster: &Cluster, node: usize, frozen: &Frozen) {
    assert_same("keys", &list(cluster, node, "/v1/kv?end=~", "items"), frozen.list("keys"));
    if frozen.list("leases").is_empty() {
        return;
    }
    assert_same("leases", &list(cluster, node, "/v1/leases", "leases"), frozen.list("leases"));
    let last = frozen.list("events").iter().rfind(|event| event["key"] == "overwritten").unwrap();
    let answer = cluster.get(node, "overwritten", "");
    for (header, field) in [("vault-created", "created"), ("vault-version", "version")] {
        assert_eq!(answer.header(header), Some(&*last[field].to_string()));
    }
}

fn check_history(cluster: &Cluster, node: usize, frozen: &Frozen) {
    let revision = frozen.expected["revision"].as_u64().unwrap();
    let answer = cluster.ask(node, &Request::get(format!("/v1/watch?since=1&until={revision}")));
    if frozen.list("events").is_empty() {
        // The history begins with the upgrade.
        assert_eq!((answer.code(), &answer.json()["limit"]), ("compacted".into(), &json!(revision + 1)));
        return;
    }
    let text = answer.text();
    let data = text.lines().filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok());
    let events: Vec<Value> = data.filter(|event: &Value| event.get("time_ms").is_some()).collect();
    assert_same("events", &events, frozen.list("events"));
    let deleted = events.iter().find(|event| event["key"] == "snapshot/deleted").unwrap();
    assert_eq!(
        cluster.get(node, "snapshot/deleted", &format!("revision={}", deleted["revision"])).text(),
        "x"
    );
}

fn check_authors(cluster: &Cluster, node: usize, frozen: &Frozen) {
    let Some(expected) = frozen.expected["log"].as_array() else { return };
    let before = frozen.expected["revision"].as_u64().unwrap() + 1;
    let entries = list(cluster, node, &format!("/v1/log?limit=1000&before={before}"), "entries");
    assert_same("log", &entries, expected);
}

/// A repeated increment gets its first answer, although the counter has changed since.
fn check_counters(cluster: &Cluster, node: usize, frozen: &Frozen) {
    let keys = frozen.list("keys").iter().filter_map(|item| item["key"].as_str());
    for key in keys.filter(|key| key.ends_with("/counter")) {
        let repeated = Request::post(format!("/v1/incr/{key}?by=5"), "").header("Idempotency-Key", key);
        assert_eq!(cluster.ask(node, &repeated).json()["value"], 5, "{key}");
    }
}

/// A repeated move gets its first response, although its source is gone.
fn check_moves(cluster: &Cluster, node: usize, frozen: &Frozen) {
    for item in frozen.list("keys") {
        let Some(key) = item["key"].as_str() else { continue };
        let Some(folder) = key.strip_suffix("/moved-once") else { continue };
        let repeated = Request::post(format!("/v1/move?key={folder}/source&to={key}"), "");
        let report = cluster.ask(node, &repeated.header("Idempotency-Key", key)).ok();
        assert_eq!(report["keys"], 1, "{key}");
        assert_eq!(report["revision"], item["revision"], "{key}");
    }
}

/// Each quota is used up.
fn check_quotas(cluster: &Cluster, node: usize, expected: &Value) {
    let Some(quotas) = expected["quotas"].as_array() else { return };
    assert_same("quotas", &list(cluster, node, "/v1/quotas", "quotas"), quotas);
    for quota in quotas {
        let key = format!("{}new", quota["prefix"].as_str().unwrap());
        assert_eq!(cluster.put(node, &key, "x", "").code(), "over_quota", "{key}");
    }
}

/// `expected` is what a release reported of a cluster, or of one moment of an archive.
fn check_credentials(cluster: &Cluster, node: usize, expected: &Value) {
    check_tokens(cluster, node, expected);
    check_users(cluster, node, expected);
    for (name, session) in expected["sessions"].as_object().into_iter().flatten() {
        assert_eq!(read_statuses(cluster, node, session.as_str().unwrap(), name), [200, 403], "{name}");
    }
}

fn check_tokens(cluster: &Cluster, node: usize, expected: &Value) {
    let Some(secrets) = expected["secrets"].as_object() else { return };
    assert_same(
        "tokens",
        &list(cluster, node, "/v1/tokens", "tokens"),
        expected["tokens"].as_array().unwrap(),
    );
    for (name, secret) in secrets {
        let expected = if name.ends_with("-revoked") { [401, 401] } else { [200, 403] };
        assert_eq!(read_statuses(cluster, node, secret.as_str().unwrap(), name), expected, "{name}");
    }
}

/// The statuses of reads with `token`: of a key in `folder`, and of one outside it.
fn read_statuses(cluster: &Cluster, node: usize, token: &str, folder: &str) -> [u16; 2] {
    let admin = access::of_port(cluster.port(node)).unwrap();
    access::set(cluster.port(node), access::Access { token: token.into(), ..admin.clone() });
    let statuses = [&format!("{folder}/text"), "overwritten"].map(|key| cluster.get(node, key, "").status);
    access::set(cluster.port(node), admin);
    statuses
}

/// The user NAME-user has the password NAME, and may read the keys under NAME/.
fn check_users(cluster: &Cluster, node: usize, expected: &Value) {
    for user in expected["users"].as_array().into_iter().flatten() {
        let name = user.as_str().unwrap().strip_suffix("-user").unwrap();
        let sign_in =
            Request::post("/v3/auth/authenticate", json!({"name": user, "password": name}).to_string());
        let session = http::send(cluster.etcd_port(node), &sign_in).unwrap().json();
        assert_eq!(
            read_statuses(cluster, node, session["token"].as_str().unwrap(), name),
            [200, 403],
            "{name}"
        );
    }
}

/// The nodes are started without the flag that gave one of the values, so all of them come from the data.
fn check_settings(cluster: &Cluster, node: usize, frozen: &Frozen) {
    let mut settings = list(cluster, node, "/v1/config", "settings");
    settings.retain(|setting| setting["origin"] != "default");
    assert_same("settings", &settings, frozen.list("settings"));
}

fn check_everything(cluster: &Cluster, frozen: &Frozen) {
    for node in cluster.running() {
        check_keys(cluster, node, frozen);
        check_history(cluster, node, frozen);
        check_authors(cluster, node, frozen);
        check_counters(cluster, node, frozen);
        check_moves(cluster, node, frozen);
        check_quotas(cluster, node, &frozen.expected);
        check_credentials(cluster, node, &frozen.expected);
        check_settings(cluster, node, frozen);
        for key in ["snapshot", "tail"] {
            let first = frozen.list("keys").iter().find(|item| item["key"] == format!("{key}/once")).unwrap();
            let repeated = Request::put(format!("/v1/kv/{key}/once"), "once").header("Idempotency-Key", key);
            assert_eq!(cluster.ask(node, &repeated).json()["revision"], first["revision"]);
        }
    }
}

/// The nodes have new addresses, which they learn through `-join`.
fn start(cluster: &mut Cluster, nodes: &[usize]) {
    let join =
        nodes.iter().chain(&cluster.running()).map(|node| cluster.join_flag(*node)).collect::<Vec<_>>();
    for node in nodes {
        cluster.start_node(*node, Some(&join.join(",")));
    }
}

/// Waits until the running nodes are the voters, and have the newest cluster version.
fn wait_upgraded(cluster: &mut Cluster) {
    let names: Vec<String> = cluster.running().iter().map(|node| cluster.nodes[*node].name.clone()).collect();
    cluster.wait_members(&names, FORM_LIMIT);
    let newest = u64::from(vaultdb_kv::Versions::of_this_build().newest);
    eventually("the cluster has the newest version", FORM_LIMIT, || {
        let versions =
            cluster.running().into_iter().map(|node| cluster.status(node).number("/cluster/version"));
        versions.min().filter(|oldest| *oldest == newest).ok_or("it is older".into())
    });
}

/// Writes a key, and waits until each node has found that a majority has its state after that.
fn check_replicas(cluster: &Cluster, frozen: &Frozen, key: &str) {
    assert!(cluster.must_put(0, key, "new") > frozen.expected["revision"].as_u64().unwrap());
    let written = cluster.status(0).number("/raft/applied");
    for node in cluster.running() {
        let status = eventually(&format!("node{node} agrees with a majority"), CONVERGE_LIMIT, || {
            let status = cluster.nodes[node].status()?;
            let agreed = status.number("/raft/agreement/compared_index");
            (agreed >= written).then_some(status).ok_or(format!("at {agreed} of {written}"))
        });
        assert_eq!(status.0["raft"]["agreement"]["diverged"], json!([]));
        assert!(!cluster.nodes[node].data.join("quarantine.json").exists());
        if let Some(member) = frozen.list("members").get(node) {
            assert_eq!(status.id(), member["id"].as_u64(), "node{node} keeps its id");
        }
    }
}

fn check_writes_and_restart(cluster: &mut Cluster, frozen: &Frozen) {
    check_replicas(cluster, frozen, "~before");
    let running = cluster.running();
    cluster.kill9_all(&running);
    succeeds(vaultdb().arg("check").arg(&cluster.nodes[0].data));
    start(cluster, &running);
    wait_upgraded(cluster);
    check_everything(cluster, frozen);
    assert_eq!(cluster.must_get(running.len() - 1, "~before").as_deref(), Some("new"));
    check_replicas(cluster, frozen, "~after");
}

/// The log is purged, so the new node gets a snapshot of the old data.
#[test]
fn killed_node_of_each_release_opens_and_takes_a_new_member() {
    for release in releases() {
        let frozen = Frozen::of(release, "node");
        let mut cluster = frozen.prepare();
        frozen.unpack(&cluster.dir());
        cluster.restart(0);
        wait_upgraded(&mut cluster);
        start(&mut cluster, &[1]);
        wait_upgraded(&mut cluster);
        check_everything(&cluster, &frozen);
        check_writes_and_restart(&mut cluster, &frozen);
    }
}

/// node2 applies changes of the membership again that the others applied with the old release, and then catches up.
#[test]
fn cluster_of_each_release_opens_with_a_killed_node() {
    for release in releases() {
        let frozen = Frozen::of(release, "cluster");
        let mut cluster = frozen.prepare();
        frozen.unpack(&cluster.dir());
        start(&mut cluster, &[2, 0]);
        check_keys(&cluster, 2, &frozen);
        start(&mut cluster, &[1]);
        wait_upgraded(&mut cluster);
        check_everything(&cluster, &frozen);
        check_writes_and_restart(&mut cluster, &frozen);
    }
}

/// The leader raises the version without node2, which later replays its old entries and then the rise.
#[test]
fn cluster_of_each_release_serves_every_feature_while_a_member_stays_down() {
    for release in releases() {
        let frozen = Frozen::of(release, "cluster");
        let mut cluster = frozen.prepare();
        frozen.unpack(&cluster.dir());
        start(&mut cluster, &[0, 1]);
        check_everything(&cluster, &frozen);
        for node in 0..2 {
            assert_eq!(cluster.ask(node, &Request::post("/v1/incr/~counter", "")).ok()["value"], node + 1);
            assert_eq!(cluster.put(node, "~expiring", "v", "ttl=1h").status, 200);
            assert_eq!(
                cluster.status(0).number("/cluster/version"),
                u64::from(vaultdb_kv::version::PEER_MIN)
            );
        }
        start(&mut cluster, &[2]);
        wait_upgraded(&mut cluster);
        check_replicas(&cluster, &frozen, "~later");
        assert_eq!(cluster.must_get(2, "~counter").as_deref(), Some("2"));
    }
}

/// Its source is gone, so it is promoted by force.
#[test]
fn killed_standby_of_each_release_opens_and_is_promoted() {
    for release in releases_since("0.4.0") {
        let frozen = Frozen::of(release, "standby");
        let mut cluster = frozen.prepare();
        frozen.unpack(&cluster.dir());
        cluster.restart(0);
        wait_upgraded(&mut cluster);
        assert_eq!(cluster.put(0, "~new", "1", "").code(), "following");
        let promoted = cluster.ask(0, &Request::post("/v1/follow/promote", r#"{"force":true}"#));
        assert_eq!(promoted.json()["followed_revision"], frozen.expected["revision"], "{}", promoted.text());
        check_keys(&cluster, 0, &frozen);
        check_credentials(&cluster, 0, &frozen.expected);
        cluster.must_put(0, "~new", "1");
    }
}

/// A start would replace a copy that it cannot read, so only `check` shows that the copy is understood.
#[test]
fn secret_copy_of_each_release_reveals_a_lost_secret() {
    for release in releases_since("0.7.0") {
        let dir = tempfile::tempdir().unwrap();
        Frozen::of(release, "node").unpack(dir.path());
        let data = dir.path().join("node0");
        std::fs::remove_file(data.join("cluster-secret")).unwrap();
        let output = vaultdb().arg("check").arg(&data).output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("cluster-secret is not what the node has stored"), "{output:?}");
    }
}

/// An offline command for node0.
pub fn offline(cluster: &Cluster, args: &[&str]) -> Command {
    let (node, mut command) = (&cluster.nodes[0], vaultdb());
    command.args(args).args(["-id", &node.name]).envs(node.env.clone());
    command.args([
        "-haddr",
        &format!("localhost:{}", node.http),
        "-raddr",
        &format!("localhost:{}", node.raft),
    ]);
    command.arg(&node.data);
    command
}

/// Restores node0 with the cluster secret, if there is one, and starts it.
fn restore(cluster: &mut Cluster, args: &[&str]) {
    succeeds(offline(cluster, &[&["restore"], args].concat()).args(&cluster.nodes[0].flags));
    cluster.restart(0);
    wait_upgraded(cluster);
}

#[test]
fn backup_of_each_release_is_verified_and_restored() {
    for release in releases() {
        let frozen = Frozen::of(release, "node");
        let backup = frozen.file("backup");
        let told = String::from_utf8(succeeds(vaultdb().args(["backup", "verify", &backup]))).unwrap();
        let expected =
            format!("revision: {}\nkeys: {}\n", frozen.expected["revision"], frozen.list("keys").len());
        assert!(told.contains(&expected), "{told}");
        let mut cluster = frozen.prepare();
        restore(&mut cluster, &[&backup]);
        check_keys(&cluster, 0, &frozen);
    }
}

#[test]
fn plain_and_sealed_backups_of_each_release_restore_the_credentials() {
    for release in releases_since("0.5.0") {
        let frozen = Frozen::of(release, "node");
        for extension in ["backup", "sealed.backup"] {
            let mut cluster = frozen.prepare();
            restore(&mut cluster, &[&frozen.file(extension)]);
            check_keys(&cluster, 0, &frozen);
            check_credentials(&cluster, 0, &frozen.expected);
            check_quotas(&cluster, 0, &frozen.expected);
        }
    }
}

/// That format has no tokens, and no owners of leases.
#[test]
fn snapshot_in_etcd_format_of_each_release_is_restored() {
    for release in releases_since("0.5.0") {
        let frozen = Frozen::of(release, "node");
        let mut cluster = frozen.prepare();
        restore(&mut cluster, &[&frozen.file("db")]);
        assert_same("keys", &list(&cluster, 0, "/v1/kv", "items"), frozen.list("keys"));
        check_users(&cluster, 0, &frozen.expected);
    }
}

/// The folder of the first line of history has no number, but `--cluster` needs it.
fn line_id(folder: &str) -> String {
    match folder.contains('.') {
        true => folder.to_owned(),
        false => format!("{folder}.1"),
    }
}

#[test]
fn a_snapshot_of_etcd_is_verified() {
    let frozen = Frozen::of("0.5.0", "node");
    let verify = |file: &str, piped: &[u8]| {
        let mut command = vaultdb();
        command.args(["backup", "verify", file]).stdin(input(piped));
        command
    };
    let report = |file: &str, piped: &[u8]| String::from_utf8(succeeds(&mut verify(file, piped))).unwrap();
    let mut snapshot = std::fs::read(frozen.file("db")).unwrap();
    let keys = format!("keys: {}\n", frozen.list("keys").len());
    for told in [report(&frozen.file("db"), b""), report("-", &snapshot)] {
        assert!(told.contains("is intact") && told.contains(&keys), "{told}");
    }
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/etcd/data/tests/etcd_data/stopped");
    assert!(report(directory, b"").contains("has no checksum"));

    // A file that ends with a page seems to have no checksum, so only reading it shows the loss.
    fails(&mut verify("-", &snapshot[..3 * 4096]), 1, &["damaged"]);
    snapshot[10_000] ^= 1;
    fails(&mut verify("-", &snapshot), 1, &["does not match the SHA-256"]);
}

/// An archive is frozen before its release is, so the folders tell which exist.
#[test]
fn archives_of_each_release_are_verified_and_restored_at_each_moment() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").read_dir().unwrap();
    let folders = releases.map(|entry| entry.unwrap().path().join("archive")).filter(|path| path.is_dir());
    let archives: Vec<_> =
        folders.flat_map(|folder| [folder.join("plain"), folder.join("encrypted")]).collect();
    assert!(!archives.is_empty());
    let env = vec![("VAULTDB_BALLAST_BYTES", "0".to_owned())];
    let mut cluster = Cluster::prepare(&Plan { env, secure: true, etcd: true, ..Plan::nodes(1) });
    for archive in archives {
        let expected = std::fs::read(archive.with_extension("json")).unwrap();
        let (expected, archive) =
            (serde_json::from_slice::<Value>(&expected).unwrap(), archive.to_str().unwrap());
        succeeds(vaultdb().args(["backup", "verify", archive, "--identity", KEY_FILE]));
        for moment in expected["moments"].as_array().unwrap() {
            let to = moment["revision"].to_string();
            let mut args = vec![archive, "--to", &to, "--old-credentials", "--identity", KEY_FILE];
            let line = moment["line"].as_str().map(line_id);
            if let Some(line) = &line {
                args.extend(["--cluster", line]);
            }
            restore(&mut cluster, &args);
            for (what, target, field) in [("keys", "/v1/kv", "items"), ("leases", "/v1/leases", "leases")] {
                assert_same(what, &list(&cluster, 0, target, field), moment[what].as_array().unwrap());
            }
            check_credentials(&cluster, 0, moment);
            check_quotas(&cluster, 0, moment);
            cluster.kill9(0);
            cluster.wipe(0);
        }
    }
}

#[test]
fn member_of_each_release_is_recovered() {
    for release in releases() {
        let frozen = Frozen::of(release, "cluster");
        let mut cluster = frozen.prepare();
        frozen.unpack(&cluster.dir());
        succeeds(&mut offline(&cluster, &["recover", "--force-new-cluster", "--yes"]));
        cluster.restart(0);
        wait_upgraded(&mut cluster);
        check_keys(&cluster, 0, &frozen);
        check_credentials(&cluster, 0, &frozen.expected);
        check_settings(&cluster, 0, &frozen);
        check_quotas(&cluster, 0, &frozen.expected);
    }
}

/// Without an answer, `recover` only opens the directory. Returns its exit code; `None` if it was aborted.
fn migrate(cluster: &Cluster, failpoint: &str) -> Option<i32> {
    let mut command = offline(cluster, &["recover", "--force-new-cluster"]);
    command.env("VAULT_FAILPOINT", failpoint).output().unwrap().status.code()
}

pub fn check_migrated(cluster: &mut Cluster, frozen: &Frozen) {
    cluster.restart(0);
    wait_upgraded(cluster);
    check_everything(cluster, frozen);
    assert!(!cluster.nodes[0].data.join("MIGRATING").exists());
    cluster.kill9(0);
}

/// After each change of the directory, and before each file is replaced.
#[test]
fn interrupted_migration_continues() {
    let frozen = Frozen::of("0.1.0", "node");
    let mut cluster = frozen.prepare();
    for (failpoint, steps_min) in [("migration-step", 7), ("pointer-before-rename", 5)] {
        let completed = (1..STEPS_MAX).find(|step| {
            eprintln!("{failpoint}:{step}");
            frozen.unpack(&cluster.dir());
            let is_aborted = migrate(&cluster, &format!("{failpoint}:{step}")).is_none();
            if is_aborted {
                check_migrated(&mut cluster, &frozen);
            }
            cluster.wipe(0);
            !is_aborted
        });
        assert!(completed > Some(steps_min), "{failpoint} was reached {completed:?} times");
    }
}

/// Damage is not converted into valid data, and a directory that is repaired meanwhile still opens.
#[test]
fn migration_reports_damage() {
    let frozen = Frozen::of("0.1.0", "node");
    let mut cluster = frozen.prepare();
    frozen.unpack(&cluster.dir());
    let flip = |segment: &Path| {
        let mut bytes = std::fs::read(segment).unwrap();
        bytes[600] ^= 1;
        std::fs::write(segment, bytes).unwrap();
    };
    let segments = std::fs::read_dir(cluster.nodes[0].data.join("wal")).unwrap();
    let first = segments.map(|file| file.unwrap().path()).min().unwrap();
    flip(&first);
    fails(&mut offline(&cluster, &["recover", "--force-new-cluster"]), 70, &["is corrupt"]);
    flip(&first);
    check_migrated(&mut cluster, &frozen);
}
