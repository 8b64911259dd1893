//! What the dashboard and the commands show of a standby that has three zones and a continuous backup.

use std::process::{Command, Stdio};

use rustix::process::{kill_process, Pid, Signal};

use crate::external::dashboard::{flawless, TEXT};
use crate::support::browser::{self, PAGE_LIMIT};
use crate::support::commands::{client, fails, succeeds};
use crate::support::{can_run, eventually, Cluster, Plan, Request};

const TIEBREAKER: usize = 2;
const VALUE_BYTES_MAX: usize = 1_024;

/// A source with one key, its URL, and an empty cluster.
fn clusters() -> (Cluster, String, Cluster) {
    let source = Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(1) });
    source.must_put(0, "color", "blue");
    let env = vec![("VAULTDB_VALUE_BYTES_MAX", VALUE_BYTES_MAX.to_string())];
    let mut standby = Cluster::prepare(&Plan { env, ..Plan::nodes(3) });
    let (archive, join) = (standby.dir().join("archive"), standby.join_flag(0));
    for (i, site) in
        ["--zone=east --leader-priority=5", "--zone=west", "--zone=cloud --tiebreaker"].iter().enumerate()
    {
        standby.nodes[i].flags.extend(site.split(' ').map(str::to_owned));
        standby.nodes[i].flags.push(format!("--backup-to={}", archive.display()));
        standby.start_node(i, (i > 0).then_some(&join));
    }
    standby.wait_formed();
    let url = format!("http://localhost:{}", source.etcd_port(0));
    (source, url, standby)
}

fn printed(cluster: &Cluster, args: &[&str]) -> String {
    String::from_utf8(succeeds(&mut client(cluster, args))).unwrap()
}

fn until_printed(cluster: &Cluster, args: &[&str], parts: &[&str]) {
    eventually(&format!("{args:?} prints {parts:?}"), PAGE_LIMIT, || {
        let text = printed(cluster, args);
        parts.iter().all(|part| text.contains(part)).then_some(()).ok_or(text)
    });
}

#[test]
fn the_page_shows_the_standby_its_zones_and_its_backup() {
    let (mut source, url, mut standby) = clusters();
    let Some(mut browser) = browser::start("the dashboard of a standby", &[]) else { return };
    browser.open(&format!("http://localhost:{}/", source.port(0)));
    browser.wait_text("#verdict", "The node is healthy");
    assert_eq!(browser.eval("document.querySelector('#safeguards').hidden"), true, "none of it is in use");

    printed(&standby, &["follow", "start", "--from", &url]);
    browser.open(&format!("http://localhost:{}/", standby.port(0)));
    browser.wait_text("#following", "✓ Following");
    browser.wait_text("#following .facts", &url);
    browser.wait_text("#zones", "Survives the loss of any zone");
    browser.wait_text("#backup", "✓ Up to date");
    browser.wait_text(".node-card[data-key=node2] .facts", "tiebreaker");
    flawless(&mut browser, "while all is well");

    source.kill9(0);
    browser.wait_text("#verdict", "The standby is not up to date");
    standby.kill9(TIEBREAKER);
    browser.wait_text("#zones", "Does not survive the loss of east or west");
    browser.wait_text("#verdict", "node2 is down; the standby is not up to date");
    browser.size(390, 664);
    flawless(&mut browser, "with problems, on a phone");

    printed(&standby, &["follow", "stop"]);
    browser.wait_text("#following", "Stopped");
    browser.activate("#keys-tab");
    browser.wait_text("#tree", "color");
    browser.wait_text("#tree-result", "may be out of date");
    printed(&standby, &["follow", "promote", "--force"]);
    browser.wait("the panel is gone", "document.querySelector('#following').hidden", TEXT);
}

#[test]
fn commands_report_the_standby_and_skip_its_tiebreaker() {
    let (mut source, url, standby) = clusters();
    let refused = |args: &[&str], code, named: &[&str]| fails(&mut client(&standby, args), code, named);
    refused(&["follow", "start", "--from", "https://a:1"], 2, &["--etcd-ca"]);
    let mut as_user = client(&standby, &["follow", "start", "--from", &url, "--etcd-user", "root"]);
    fails(as_user.env_remove("ETCDCTL_PASSWORD"), 2, &["put the password into ETCDCTL_PASSWORD"]);
    refused(&["follow", "promote"], 1, &["not applied", "409 conflict"]);

    source.must_put(0, "large", &"x".repeat(VALUE_BYTES_MAX + 1));
    interrupt_the_first_copy(&standby, &url);
    until_printed(&standby, &["follow"], &["phase:    copying", "problem:  ", "large"]);
    assert!(printed(&standby, &["follow", "stop"]).contains("discarded"));
    assert_eq!(source.delete(0, "large", "").status, 200);
    assert_eq!(
        printed(&standby, &["follow", "start", "--from", &url]),
        format!("following {url} at revision 4\n")
    );

    let follows = format!("follows:  {url} (following), lag 0 revisions");
    let zone = "zone:     east, 1 voter: its loss is survived (2 left, 2 needed)";
    until_printed(&standby, &["status"], &[&follows, zone, "backup:   restorable up to revision 4"]);
    until_printed(&standby, &["members"], &["ZONE   PRIORITY", "east   5", "cloud  tiebreaker"]);
    refused(&["put", "color", "red"], 1, &["not applied", "409 following", &url]);
    skips_the_tiebreaker(&standby);

    source.kill9(0);
    refused(&["follow", "promote"], 1, &["not applied", "424 bad_source", "give --force"]);
    let promoted = printed(&standby, &["follow", "promote", "--force"]);
    assert!(promoted.contains("history up to revision 4; later revisions may be missing"), "{promoted}");
    assert!(!printed(&standby, &["status"]).contains("follows:"));
}

/// The copy does not get past a value that is too large.
fn interrupt_the_first_copy(standby: &Cluster, url: &str) {
    let endpoint = format!("localhost:{}", standby.port(0));
    let mut start = client(standby, &["follow", "start", "--from", url, "--endpoints", &endpoint]);
    let start = start.stderr(Stdio::piped()).spawn().unwrap();
    eventually("the command waits for the copy", PAGE_LIMIT, || {
        let metrics = standby.ask(0, &Request::get("/metrics")).text();
        metrics.contains(r#"route="/v1/follow",method="GET""#).then_some(()).ok_or("no poll".to_owned())
    });
    kill_process(Pid::from_child(&start), Signal::INT).unwrap();
    let output = start.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(130) && said.contains("following goes on"), "{output:?}");
}

fn skips_the_tiebreaker(standby: &Cluster) {
    let [alone, other] = [TIEBREAKER, 1].map(|i| format!("localhost:{}", standby.port(i)));
    let both = format!("{alone},{other}");
    assert_eq!(printed(standby, &["get", "color", "--endpoints", &both]), "blue");
    fails(&mut client(standby, &["get", "color", "--endpoints", &alone]), 1, &["503 tiebreaker"]);
    if !can_run(&["python3"]) {
        return;
    }
    let python = |endpoints: &str| {
        let script = format!("import vaultdb; print(vaultdb.Client('{endpoints}').get('color').value)");
        let mut python = Command::new("python3");
        python
            .args(["-B", "-c", &script])
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python"));
        python
    };
    assert_eq!(succeeds(&mut python(&both)), b"b'blue'\n");
    fails(&mut python(&alone), 1, &["NotApplied", "is a tiebreaker"]);
}
