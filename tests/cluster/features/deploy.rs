//! `vaultdb import` as a deployment: its plan, its condition, its directory, and the way back.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use serde_json::{json, Value};

use crate::support::commands::{client, fails, input, output_of, succeeds, variables};
use crate::support::Cluster;

const DEPLOY: &str = "import config --flatten --add-prefix prod/ --prune";

fn write(cluster: &Cluster, name: &str, text: &str) {
    let path = cluster.dir().join("config").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn deploy(cluster: &Cluster, flags: &str) -> Command {
    let mut command = client(cluster, &[]);
    command.args(DEPLOY.split(' ').chain(flags.split_whitespace())).current_dir(cluster.dir());
    command
}

fn printed(cluster: &Cluster, flags: &str) -> String {
    String::from_utf8(succeeds(&mut deploy(cluster, flags))).unwrap()
}

fn report(cluster: &Cluster, flags: &str) -> Value {
    serde_json::from_str(&printed(cluster, &format!("--output json {flags}"))).unwrap()
}

#[test]
fn a_directory_is_deployed_pruned_and_reverted() {
    let cluster = Cluster::start(1);
    write(&cluster, "shop/db.yaml", "host: pantry\n");
    write(&cluster, "shop/motd.txt", "a: b");
    write(&cluster, "cart.TOML", "size = 3\n");
    write(&cluster, ".git/config", "secret");
    printed(&cluster, "");
    let first = "prod/cart/size = 3\nprod/shop/db/host = pantry\nprod/shop/motd.txt = a: b";
    assert_eq!(output_of(&cluster, "get --prefix prod/"), first);

    fs::remove_file(cluster.dir().join("config/cart.TOML")).unwrap();
    write(&cluster, "shop/db.yaml", "host: cellar\n");
    let applied = report(&cluster, "");
    assert_eq!(applied["revision"], cluster.status(0).revision());
    assert_eq!(
        output_of(&cluster, "get --prefix prod/"),
        "prod/shop/db/host = cellar\nprod/shop/motd.txt = a: b"
    );
    assert_eq!(report(&cluster, "")["revert_command"], Value::Null);
    output_of(&cluster, applied["revert_command"].as_str().unwrap().strip_prefix("vaultdb ").unwrap());
    assert_eq!(output_of(&cluster, "get --prefix prod/"), first);
}

#[test]
fn a_directory_with_a_key_in_two_files_or_a_link_to_a_secret_is_refused() {
    let cluster = Cluster::start(1);
    write(&cluster, "shop.yaml", "db:\n  host: a\n");
    write(&cluster, ".git/config", "secret");
    fs::write(cluster.dir().join("outside"), "secret").unwrap();
    let link = cluster.dir().join("config/link");
    for target in ["../outside", ".git/config", ".", "missing"] {
        symlink(target, &link).unwrap();
        fails(&mut deploy(&cluster, ""), 1, &["config/link", "Nothing was imported"]);
        fs::remove_file(&link).unwrap();
    }
    write(&cluster, "shop/db.json", r#"{"host": "b"}"#);
    fails(&mut deploy(&cluster, ""), 1, &["prod/shop/db/host", "shop.yaml", "shop/db.json"]);
    assert_eq!(output_of(&cluster, "ls"), "");
}

#[test]
fn a_file_of_a_directory_that_is_empty_or_an_error_response_prunes_nothing() {
    let cluster = Cluster::start(1);
    write(&cluster, "db.json", r#"{"host": "a", "port": 1, "pool": 2}"#);
    write(&cluster, "web.yaml", "a: 1\nb: 2\nc: 3\nd: 4\n");
    let revision = report(&cluster, "")["revision"].clone();
    for text in ["", "{}", r#"{"error": "not found"}"#, r#"{"host": "a", "status": 503}"#] {
        write(&cluster, "db.json", text);
        fails(&mut deploy(&cluster, ""), 1, &["config/db.json"]);
    }
    fails(&mut deploy(&cluster, "--dry-run"), 0, &["config/db.json", "needs --yes"]);
    // The keys of a file within the folder are not taken for keys that the outer file has kept.
    write(&cluster, "db/inner.yaml", "a: 1\nb: 2\nc: 3\n");
    write(&cluster, "db.json", r#"{"foo": "rate limit"}"#);
    fails(&mut deploy(&cluster, ""), 1, &["config/db.json"]);
    assert_eq!(revision, cluster.status(0).revision());
    write(&cluster, "db.json", r#"{"host": "a"}"#);
    write(&cluster, "new.yaml", "");
    assert_eq!(report(&cluster, "")["deleted"], 2);
    write(&cluster, "db/inner.yaml", "a: 1\n");
    assert_eq!(report(&cluster, "")["deleted"], 2);
}

#[test]
fn other_files_of_its_folder_do_not_hide_an_empty_file_or_an_error_response() {
    let cluster = Cluster::start(1);
    let settings = "db:\n  host: a\n  port: 1\n  user: b\n";
    write(&cluster, "shop.yaml", settings);
    for other in ["shop.json", "shop/db.json", "shop/db/note.txt"] {
        write(&cluster, other, r#"{"w": 1, "x": 1, "y": 1}"#);
        let revision = report(&cluster, "")["revision"].clone();
        write(&cluster, other, r#"{"w": 2, "x": 2, "y": 2}"#);
        for text in ["", "404: Not Found", "upstream: timed out"] {
            write(&cluster, "shop.yaml", text);
            fails(&mut deploy(&cluster, ""), 1, &["config/shop.yaml"]);
        }
        assert_eq!(revision, cluster.status(0).revision());
        write(&cluster, "shop.yaml", settings);
        fs::remove_file(cluster.dir().join("config").join(other)).unwrap();
        printed(&cluster, "--yes");
    }
}

#[test]
fn a_plan_shows_an_odd_prefix_and_a_lease_that_ends() {
    let cluster = Cluster::start(1);
    let mut odd = client(&cluster, &["import", "--add-prefix", "app", "--prune", "--dry-run"]);
    fails(odd.stdin(input(r#"{"a": "1"}"#)), 0, &["not only the folder app/", "needs --yes"]);
    output_of(&cluster, "put prod/a/leader program --ttl 1h");
    write(&cluster, "a.yaml", "leader: file\n");
    let plan = printed(&cluster, "--dry-run");
    assert!(plan.contains("+ prod/a/leader = file\n    (loses its lease)\n"), "{plan}");
}

#[test]
fn the_command_that_reverts_works_in_sh_with_any_folder() {
    let cluster = Cluster::start(1);
    for folder in ["münchen", "bob's", "a\"b", "a\tb", "a/b\0c"] {
        let keys = json!({ format!("{folder}/key"): "1" }).to_string();
        let applied =
            succeeds(client(&cluster, &["import", "--changed", "--output=json"]).stdin(input(keys)));
        let applied: Value = serde_json::from_slice(&applied).unwrap();
        let arguments = applied["revert_command"].as_str().unwrap().strip_prefix("vaultdb ").unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("\"$0\" {arguments}"), env!("CARGO_BIN_EXE_vaultdb")]);
        succeeds(shell.env_clear().envs(variables(&cluster)));
        assert_eq!(output_of(&cluster, "ls"), "", "{arguments}");
    }
}

#[test]
fn the_command_that_reverts_names_the_endpoints_that_were_given() {
    let cluster = Cluster::start(1);
    let flag = format!("--endpoints=localhost:{0},127.0.0.1:{0}", cluster.port(0));
    write(&cluster, "a.yaml", "b: 1\n");
    let applied = report(&cluster, &flag);
    let revert = applied["revert_command"].as_str().unwrap();
    let mut undo = client(&cluster, &[]);
    undo.args(revert.split(' ').skip(1)).env_remove("VAULTDB_ENDPOINTS");
    let undone = String::from_utf8(succeeds(&mut undo)).unwrap();
    assert!(undone.contains(&format!("to revert: vaultdb undo {flag} --prefix=prod/")), "{undone}");
    assert_eq!(output_of(&cluster, "ls"), "");
}

#[test]
fn a_plan_is_the_diff_of_its_import_and_shows_no_other_value() {
    let cluster = Cluster::start(1);
    let file = |last, other| format!("password: hunter2\nlong: {}{last}\n{other}: x\n", "a".repeat(300));
    write(&cluster, "a.yaml", &file("old", "gone"));
    let before = report(&cluster, "")["revision"].clone();
    write(&cluster, "a.yaml", &file("new", "added"));
    let plan = printed(&cluster, "--dry-run");
    let names = printed(&cluster, "--dry-run --names-only");
    assert!(names.contains("\n+ prod/a/added\n- prod/a/gone\n~ prod/a/long\n"), "{names}");
    let changes = report(&cluster, "--dry-run --names-only")["changes"].take();
    assert_eq!(changes[2], json!({ "key": "prod/a/long", "change": "changed" }));
    fails(&mut deploy(&cluster, "--dry-run --exit-code"), 4, &[]);
    fails(client(&cluster, &["import", "--names-only"]).stdin(input("a=1")), 2, &["--dry-run"]);

    printed(&cluster, "");
    let diff = output_of(&cluster, &format!("diff prod/ --from {before}"));
    let (changes, _summary) = diff.rsplit_once('\n').unwrap();
    assert!(
        changes.contains("aold\n") && plan.contains(changes) && !plan.contains("hunter2"),
        "{plan}\n{diff}"
    );
    printed(&cluster, "--dry-run --exit-code");
}

#[test]
fn an_apply_fails_if_the_folder_has_changed_since_its_plan() {
    let cluster = Cluster::start(1);
    let condition = || format!("--if-revision {}", report(&cluster, "--dry-run")["revision"]);
    // The 128 changes fill one transaction, which must also have room for the condition.
    let file = |value| String::from_iter((0..128).map(|number| format!("n{number}: {value}\n")));
    write(&cluster, "a.yaml", &file(1));
    write(&cluster, "b.yaml", "kept: 1\n");
    printed(&cluster, "");
    write(&cluster, "a.yaml", &file(2));
    for change in ["put prod/other 1", "put prod/b/kept 2", "del prod/b/kept"] {
        let planned = condition();
        let before = cluster.status(0).revision();
        output_of(&cluster, change);
        fails(&mut deploy(&cluster, &planned), 1, &["not applied", change.split(' ').nth(1).unwrap()]);
        assert_eq!(cluster.status(0).revision(), before + 1);
        output_of(&cluster, &format!("undo prod/ --to {before}"));
    }

    write(&cluster, "c.yaml", "leader: file\n");
    let planned = condition();
    output_of(&cluster, "put prod/c/leader program --ttl 1h");
    fails(&mut deploy(&cluster, &planned), 1, &["not applied", "prod/c/leader"]);
    fs::remove_file(cluster.dir().join("config/c.yaml")).unwrap();

    let planned = condition();
    output_of(&cluster, "put production 1");
    output_of(&cluster, "put prod/running 1 --ttl 1h");
    let before = cluster.status(0).revision();
    assert_eq!(report(&cluster, &planned)["revert"], json!({ "from": before + 1, "to": before }));

    let planned = condition();
    output_of(&cluster, "del prod/b/kept");
    output_of(&cluster, &format!("compact {}", cluster.status(0).revision()));
    fails(&mut deploy(&cluster, &planned), 1, &["make a new plan"]);
}

#[test]
fn two_folders_are_compared_and_the_folder_keys_of_consul_are_no_settings() {
    let cluster = Cluster::start(1);
    let keys = r#"{"staging/": "", "staging/a": "1", "staging/b": "2", "staging/c": "3", "prod/a": "1", "prod/b": "4", "prod/d": "5"}"#;
    succeeds(client(&cluster, &["import"]).stdin(input(keys)));
    let diff = output_of(&cluster, "diff staging/ prod/");
    assert!(diff.starts_with("- b = 2\n+ b = 4\n- c = 3\n+ d = 5\n3 keys, from staging/ to prod/"), "{diff}");
    fails(&mut client(&cluster, &["diff", "staging/", "prod/", "--exit-code"]), 4, &[]);
    fails(&mut client(&cluster, &["diff", "staging", "prod/"]), 2, &["separator"]);
    let export =
        client(&cluster, &["export", "staging/", "--strip-prefix", "--format", "env"]).output().unwrap();
    assert!(
        export.status.success() && String::from_utf8(export.stdout).unwrap().contains("\na=1\nb=2\nc=3\n")
    );
}
