//! `vaultdb backup` and `vaultdb restore` with an archive in a directory, and the commands of docs/operate/backup.md.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use vaultdb_kv::Moment;

use crate::core::backup::restore_args;
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, fails, input, succeeds};
use crate::support::frozen::KEY_FILE;
use crate::support::page::{can_walk, section, walk};
use crate::support::{eventually, vaultdb, Cluster, Plan, Request};

const OTHER_KEY: &str = "AGE-SECRET-KEY-1NHV4K7W52G53EFZA67URH3PPD0P8ZF6C3DQQFCLNW3TJ6RFPUG5Q3SRTEF";

pub fn recipient() -> String {
    let text = fs::read_to_string(KEY_FILE).unwrap();
    text.lines().find_map(|line| line.strip_prefix("# public key: ")).unwrap().to_owned()
}

/// One node that is not started.
pub fn prepare() -> Cluster {
    let env = vec![("VAULTDB_BACKUP_CHANGES_INTERVAL", "10ms".into()), ("VAULTDB_BALLAST_BYTES", "0".into())];
    Cluster::prepare(&Plan { env, ..Plan::nodes(1) })
}

pub fn archive(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("archive")
}

fn start(cluster: &mut Cluster) {
    cluster.restart(0);
    cluster.wait_formed();
}

/// Returns once the first full backup is there.
pub fn start_archiving(cluster: &mut Cluster, flags: &[&str]) {
    let to = format!("--backup-to={}", archive(cluster).display());
    cluster.nodes[0].flags = flags.iter().map(ToString::to_string).chain([to]).collect();
    start(cluster);
    wait_archived(cluster);
}

pub fn wait_archived(cluster: &Cluster) {
    eventually("the archive has the cluster's revision", FORM_LIMIT, || {
        let status = cluster.status(0);
        (status.0["backup"]["revision"] == status.revision())
            .then_some(())
            .ok_or(status.0["backup"].to_string())
    });
}

/// In a segment of its own.
pub fn put_archived(cluster: &Cluster, key: &str, value: &str) -> u64 {
    let revision = cluster.must_put(0, key, value);
    wait_archived(cluster);
    revision
}

fn backup(cluster: &Cluster, action: &str, flags: &[&str]) -> Command {
    let mut command = client(cluster, &["backup", action]);
    command.arg(format!("{}/", archive(cluster).display())).args(flags);
    command
}

fn text(command: &mut Command) -> String {
    String::from_utf8(succeeds(command)).unwrap()
}

fn list(cluster: &Cluster) -> Vec<Value> {
    let listed: Value =
        serde_json::from_slice(&succeeds(&mut backup(cluster, "list", &["--output=json"]))).unwrap();
    listed["clusters"].as_array().unwrap().clone()
}

/// Into the emptied directory of the stopped node.
fn restore(cluster: &Cluster, flags: &[&str]) -> Command {
    fs::remove_dir_all(&cluster.nodes[0].data).unwrap();
    let mut command = vaultdb();
    command.args(restore_args(cluster, 0, &archive(cluster))).args(flags);
    command
}

#[track_caller]
fn restore_fails(cluster: &Cluster, flags: &[&str], named: &[&str]) {
    fails(&mut restore(cluster, flags), 1, named);
    let left = fs::read_dir(&cluster.nodes[0].data).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(left.collect::<Vec<_>>(), ["LOCK"]);
}

/// The one that ends at this revision.
fn object(cluster: &Cluster, folder: &str, revision: u64) -> String {
    let folder = archive(cluster).join(list(cluster)[0]["cluster_id"].as_str().unwrap()).join(folder);
    let mut paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path().display().to_string());
    paths.find(|path| path.contains(&format!("/{revision:020}-"))).unwrap()
}

fn flip(path: impl AsRef<Path>) {
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

fn lease_ids(cluster: &Cluster) -> Vec<Value> {
    let answer = cluster.ask(0, &Request::get("/v1/leases")).json();
    answer["leases"].as_array().unwrap().iter().map(|lease| lease["lease"].clone()).collect()
}

#[test]
fn the_restored_lease_of_a_write_ends_with_its_key() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &[]);
    cluster.put(0, "in-full-backup", "v", "ttl=1h");
    wait_archived(&cluster);
    succeeds(&mut backup(&cluster, "save", &["--from", &format!("127.0.0.1:{}", cluster.ports()[0])]));
    cluster.put(0, "in-segment", "v", "ttl=1h");
    wait_archived(&cluster);
    cluster.kill9(0);

    succeeds(&mut restore(&cluster, &[]));
    start_archiving(&mut cluster, &[]);
    assert_eq!(lease_ids(&cluster).len(), 2);
    for key in ["in-full-backup", "in-segment"] {
        cluster.must_put(0, key, "permanent");
    }
    assert_eq!(lease_ids(&cluster).len(), 0);
}

#[test]
fn a_moment_is_restored_with_its_leases_and_the_new_cluster_continues_the_archive() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &[]);
    let leased = |key| cluster.put(0, key, "v", "ttl=1h").json()["lease"].as_str().unwrap().to_owned();
    let revoke = |id| assert_eq!(cluster.ask(0, &Request::delete(format!("/v1/leases/{id}"))).status, 200);
    let (ended, held) = (leased("ended"), leased("held"));
    wait_archived(&cluster);
    revoke(&ended);
    put_archived(&cluster, "color", "red");
    let (good, (_, state)) = (put_archived(&cluster, "color", "blue"), cluster.list(0, "stale"));
    revoke(&held);
    let last = put_archived(&cluster, "color", "wrong");
    cluster.kill9(0);

    let told = text(&mut restore(&cluster, &["--to", &good.to_string(), "--bump-revision", "100"]));
    assert!(told.contains(&format!("\nrevision: {good}\n")) && told.contains("\nkeys: 2\n"), "{told}");
    start_archiving(&mut cluster, &[]);
    assert_eq!(
        cluster.list(0, "linearizable"),
        (last + 100, state),
        "no revision of the old cluster returns"
    );
    assert_eq!(cluster.get(0, "color", "").header("vault-version"), Some("2"));
    assert_eq!(lease_ids(&cluster), [held.as_str()]);
    cluster.ask(0, &Request::delete(format!("/v1/leases/{held}")));
    assert_eq!(cluster.must_get(0, "held"), None, "the key is attached to its lease");
    put_archived(&cluster, "color", "green");
    cluster.kill9(0);

    succeeds(
        vaultdb().args(["recover", "--force-new-cluster", "--yes", "-id=node0"]).arg(&cluster.nodes[0].data),
    );
    start_archiving(&mut cluster, &[]);
    let newest = put_archived(&cluster, "color", "black");
    cluster.kill9(0);
    let clusters = list(&cluster);
    assert_eq!(clusters.len(), 3);
    assert!(text(&mut backup(&cluster, "verify", &[])).contains(" is intact\n"));
    let time = Moment::from_unix_ms(clusters[0]["spans"][0]["last"]["time_ms"].as_u64().unwrap()).to_string();
    let [first, third] = [0, 2].map(|index| clusters[index]["cluster_id"].as_str().unwrap());
    restore_fails(&cluster, &[], &["several", first, third]);
    for (flags, revision) in
        [(["--cluster", third], newest), (["--to", &time], last), (["--cluster", first], last)]
    {
        let told = text(&mut restore(&cluster, &flags));
        assert!(told.contains(&format!("\nrevision: {revision}\n")), "{flags:?}: {told}");
    }
}

#[test]
fn a_node_whose_disk_was_set_back_goes_on_in_a_line_of_its_own() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &[]);
    put_archived(&cluster, "base", "v");
    cluster.terminate(0);
    let (data, snapshot) = (cluster.nodes[0].data.clone(), cluster.dir().join("snapshot"));
    succeeds(Command::new("cp").arg("-a").arg(&data).arg(&snapshot));
    start(&mut cluster);
    put_archived(&cluster, "abandoned", "v");
    succeeds(&mut backup(&cluster, "save", &[]));
    cluster.kill9(0);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&snapshot, &data).unwrap();

    // It passes the archive's revision while it cannot see the archive.
    let away = cluster.dir().join("away");
    fs::rename(archive(&cluster), &away).unwrap();
    fs::write(archive(&cluster), "").unwrap();
    start(&mut cluster);
    ["a", "b"].into_iter().for_each(|key| _ = cluster.must_put(0, key, "v"));
    cluster.terminate(0);
    fs::remove_file(archive(&cluster)).unwrap();
    fs::rename(&away, archive(&cluster)).unwrap();
    start_archiving(&mut cluster, &[]);
    put_archived(&cluster, "c", "v");
    assert!(text(&mut backup(&cluster, "save", &[])).contains(".2/full/"));
    cluster.kill9(0);

    let id = list(&cluster)[0]["cluster_id"].as_str().unwrap().to_owned();
    let [abandoned, real] = [1, 2].map(|line| format!("{id}.{line}"));
    assert!(text(&mut backup(&cluster, "verify", &[])).contains(&format!("\nline: {real}, ")));
    restore_fails(&cluster, &["--cluster", &id], &["several", &abandoned, &real]);
    for (line, keys) in [(abandoned, 2), (real, 4)] {
        assert!(text(&mut restore(&cluster, &["--cluster", &line])).contains(&format!("\nkeys: {keys}\n")));
    }
}

#[test]
fn a_standby_is_backed_up_without_its_source_and_across_a_forced_promotion() {
    let mut standby = prepare();
    let mut source = Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(1) });
    start_archiving(&mut standby, &[]);
    source.must_put(0, "copied", "1");
    succeeds(&mut client(
        &standby,
        &["follow", "start", &format!("--from=http://127.0.0.1:{}", source.etcd_port(0))],
    ));
    wait_archived(&standby);
    source.must_put(0, "followed", "1");
    let (followed, state) = standby.list(0, "linearizable");
    source.kill9(0);
    wait_archived(&standby);
    succeeds(&mut backup(&standby, "save", &[]));
    succeeds(&mut client(&standby, &["follow", "promote", "--force", "--yes"]));
    put_archived(&standby, "own", "1");
    standby.kill9(0);

    assert!(text(&mut restore(&standby, &[])).contains("\nkeys: 3\n"));
    succeeds(&mut restore(&standby, &["--to", &followed.to_string()]));
    start(&mut standby);
    assert_eq!(standby.list(0, "linearizable").1, state);
    assert_eq!(standby.put(0, "own", "2", "").status, 200, "a restored cluster follows nothing");
}

#[test]
fn damage_and_gaps_are_named_with_what_can_still_be_restored() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &[]);
    let [first, second, third] = ["a", "b", "c"].map(|key| put_archived(&cluster, key, "v"));
    cluster.kill9(0);
    let latest = format!("--to {first}");
    restore_fails(&cluster, &["--to", "1d"], &["retention", "oldest moment"]);
    restore_fails(&cluster, &["--to", "now"], &["no later change", &format!("--to {third}")]);
    restore_fails(&cluster, &["--cluster", "other"], &["nothing of cluster other"]);
    let segment = object(&cluster, "changes", second);
    flip(&segment);
    restore_fails(&cluster, &[], &[&segment, "is damaged", &latest]);
    fails(&mut backup(&cluster, "verify", &[]), 1, &[&segment, "is damaged", &latest]);
    fs::remove_file(&segment).unwrap();
    let missing = format!("changes/{second:020}-* is missing");
    restore_fails(&cluster, &[], &[&missing, &latest]);
    restore_fails(&cluster, &["--to", &third.to_string()], &["gap", &latest]);
    fails(&mut backup(&cluster, "verify", &[]), 1, &[&missing, &latest]);
    assert!(text(&mut backup(&cluster, "list", &[])).contains(&format!("gap: between revision {first} ")));
    assert_eq!(list(&cluster)[0]["gaps"][0]["open"], true);
    assert!(text(&mut restore(&cluster, &["--to", &first.to_string()])).contains("\nkeys: 1\n"));

    let mut again = vaultdb();
    fails(again.args(restore_args(&cluster, 0, &archive(&cluster))).args(["--to", "1"]), 1, &["not empty"]);
    assert!(cluster.nodes[0].data.join("identity.json").exists());
    fails(&mut restore(&cluster, &["--to", "next week"]), 2, &["--to", "local time"]);
    fails(vaultdb().args(["restore", KEY_FILE, "--to", "5", "-id=n", "data"]), 2, &["--to needs an archive"]);
    fails(vaultdb().args(["backup", "list"]).arg(cluster.dir()), 1, &["has no backup"]);
}

#[test]
fn an_older_full_backup_replaces_a_damaged_one() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &[]);
    let revision = put_archived(&cluster, "k", "v");
    succeeds(&mut backup(&cluster, "save", &[]));
    cluster.kill9(0);
    let full = object(&cluster, "full", revision);
    flip(&full);
    fails(&mut backup(&cluster, "verify", &[]), 1, &[&full, "is damaged"]);
    fails(&mut restore(&cluster, &[]), 0, &[&full, "is damaged", "Other objects"]);
    cluster.nodes[0].flags.clear();
    start(&mut cluster);
    assert_eq!(cluster.must_get(0, "k").as_deref(), Some("v"));
}

#[test]
fn a_saved_backup_needs_its_key_and_its_own_archive() {
    let (mut cluster, recipient) = (prepare(), recipient());
    start(&mut cluster);
    let revision = cluster.must_put(0, "secret", "v");
    let encrypted = ["--backup-recipient", &recipient];
    assert!(text(&mut backup(&cluster, "save", &encrypted)).contains(".backup.age is saved\n"));
    fails(&mut backup(&cluster, "save", &[]), 2, &["are encrypted", "--backup-recipient"]);
    cluster.kill9(0);
    cluster.wipe(0);
    start(&mut cluster);
    let (listed, owner) = (list(&cluster), list(&cluster)[0]["cluster_id"].as_str().unwrap().to_owned());
    fails(&mut backup(&cluster, "save", &encrypted), 1, &[&owner]);
    assert_eq!(list(&cluster), listed);
    assert_eq!(listed[0]["spans"][0]["last"]["revision"], revision);
    cluster.kill9(0);

    let (full, other) = (object(&cluster, "full", revision), cluster.dir().join("other.key"));
    fs::write(&other, OTHER_KEY).unwrap();
    restore_fails(&cluster, &[], &[&full, "is encrypted", "--identity"]);
    restore_fails(&cluster, &["--identity", other.to_str().unwrap()], &[&full, "a key that is not in"]);
    fails(&mut backup(&cluster, "verify", &[]), 1, &["is encrypted", "--identity"]);
    fails(backup(&cluster, "verify", &["--identity", "-"]).stdin(input(&recipient)), 2, &["private key"]);
    let refused = backup(&cluster, "verify", &["--identity", OTHER_KEY]).output().unwrap();
    assert!(!refused.status.success() && !String::from_utf8_lossy(&refused.stderr).contains(OTHER_KEY));
    let keys = format!("{OTHER_KEY}\r\n{}", fs::read_to_string(KEY_FILE).unwrap());
    assert!(text(restore(&cluster, &["--identity", "-"]).stdin(input(keys))).contains("\nkeys: 1\n"));
}

#[test]
fn the_commands_of_the_page_work() {
    if !can_walk() {
        return;
    }
    let mut cluster = prepare();
    let steps = |title, cluster: &Cluster| {
        let text = section("docs/operate/backup.md", title).replace("age1…", &recipient());
        text.replace("s3://my-bucket/vault", archive(cluster).to_str().unwrap())
    };
    let run = |title, cluster: &mut Cluster| walk(cluster, &steps(title, cluster));
    run("Set it up", &mut cluster);
    wait_archived(&cluster);
    put_archived(&cluster, "app/color", "blue");
    for title in ["Watch it", "See what can be restored", "Verify the archive", "Add a full backup"] {
        run(title, &mut cluster);
    }
    cluster.kill9(0);

    fs::copy(KEY_FILE, cluster.dir().join("backup.key")).unwrap();
    run("Encrypt the archive", &mut cluster);
    eventually("an encrypted full backup is there", FORM_LIMIT, || {
        let fulls = list(&cluster)[0]["full_backups"].to_string();
        fulls.contains(".age").then_some(()).ok_or(fulls)
    });
    run("Read an encrypted archive", &mut cluster);
}
