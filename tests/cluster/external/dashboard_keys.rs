//! The dashboard's key browser in a real browser, used by keyboard alone.

use std::collections::HashSet;
use std::process::Command;
use std::time::Instant;

use serde_json::{json, Map, Value};

use crate::external::dashboard::{flawless, TEXT};
use crate::support::browser::{self, Browser};
use crate::support::{can_run, Cluster, Plan, Request};

const ROWS: &str = "[...document.querySelectorAll('#tree button')].map((row) => row.textContent)";

/// Drops the answer to the next write, after the node has applied it.
pub const LOSE_AN_ANSWER: &str = "() => {
  const send = window.fetch;
  window.fetch = async (path, options) => {
    const answer = await send(path, options);
    if (!options.method) return answer;
    window.fetch = send;
    throw new TypeError('connection reset');
  };
}";

pub fn start() -> Option<(Browser, Cluster)> {
    let cluster = Cluster::start(1);
    let mut browser = browser::start("the dashboard's key browser", &[])?;
    browser.size(1280, 800);
    browser.open(&format!("http://localhost:{}/", cluster.port(0)));
    browser.wait_text("#verdict", "The node is healthy");
    Some((browser, cluster))
}

/// `key` is percent-encoded.
pub fn put(cluster: &Cluster, key: &str, value: &[u8]) {
    assert_eq!(cluster.ask(0, &Request::put(format!("/v1/kv/{key}"), value)).status, 200);
}

pub fn stored(cluster: &Cluster, key: &str) -> Option<Vec<u8>> {
    let answer = cluster.ask(0, &Request::get(format!("/v1/kv/{key}")));
    (answer.status != 404).then_some(answer.body)
}

pub fn search(browser: &mut Browser, prefix: &str) {
    browser.tab_to("#prefix");
    browser.replace_text(prefix);
    browser.press("Enter");
}

pub fn wait_rows(browser: &mut Browser, rows: &[&str]) {
    browser.wait("the tree has these rows", &format!("{ROWS}.join() === {}.join()", json!(rows)), ROWS);
}

pub fn open_key(browser: &mut Browser, name: &str) {
    search(browser, name);
    browser.activate("#tree .key");
    let is_open = format!("document.querySelector('#key-name:focus')?.textContent === {}", json!(name));
    browser.wait("the key is open", &is_open, TEXT);
}

/// Types at the end of the value, and saves.
pub fn append(browser: &mut Browser, text: &str) {
    browser.activate("#key-edit");
    browser.type_text(text);
    browser.activate("#editor-save");
}

/// Copies a command with its button, and returns what it prints in a shell.
fn run_copied(browser: &mut Browser, parent: &str) -> Vec<u8> {
    let button = format!("{parent} .command button");
    let shown = browser.text(&format!("{parent} .command code"));
    browser.allow_clipboard();
    browser.activate(&button);
    let is_copied = format!("navigator.clipboard.readText().then((text) => text === {})", json!(shown));
    browser.wait("the command is copied", &is_copied, TEXT);
    let output = Command::new("sh").args(["-c", &shown]).env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{shown}: {output:?}");
    output.stdout
}

#[test]
fn key_is_found_edited_and_deleted_by_keyboard() {
    let Some((mut browser, cluster)) = start() else { return };
    put(&cluster, "app/name", b"shop");
    put(&cluster, "other", b"");
    browser.activate("#keys-tab");
    for scheme in ["light", "dark"] {
        for (width, height) in [(1280, 800), (390, 664)] {
            let when = format!("{scheme}, {width} pixels");
            browser.scheme(scheme);
            browser.size(width, height);
            put(&cluster, "app/theme/color", b"blue");
            search(&mut browser, "app/");
            wait_rows(&mut browser, &["name", "theme/"]);
            browser.tab_to("#tree .folder");
            browser.press("ArrowRight");
            wait_rows(&mut browser, &["name", "theme/", "color"]);
            flawless(&mut browser, &when);
            browser.press("ArrowDown");
            browser.press("Enter");
            browser.wait_text("#key-value", "blue");

            browser.activate("#key-edit");
            browser.replace_text("green");
            flawless(&mut browser, &when);
            browser.activate("#editor-save");
            browser.wait_text("#key-result", "Saved");
            assert_eq!(stored(&cluster, "app/theme/color").unwrap(), b"green");

            browser.activate("#key-delete");
            flawless(&mut browser, &when);
            browser.press("Enter");
            assert!(stored(&cluster, "app/theme/color").is_some(), "the default is to cancel");
            browser.activate("#key-delete");
            browser.activate("#delete-confirm");
            browser.wait_text("#key-result", "Deleted app/theme/color");
            assert_eq!(stored(&cluster, "app/theme/color"), None);
            wait_rows(&mut browser, &["name"]);
        }
    }
    assert_eq!(browser.problems, Vec::<String>::new());
}

#[test]
fn changes_of_others_are_not_overwritten_and_unknown_outcomes_are_reported() {
    let Some((mut browser, cluster)) = start() else { return };
    put(&cluster, "a", b"old");
    browser.activate("#keys-tab");
    open_key(&mut browser, "a");
    browser.activate("#key-edit");
    browser.type_text(", mi");
    put(&cluster, "a", b"theirs");
    browser.wait_text("#key-value", "theirs");
    browser.type_text("ne");
    browser.activate("#editor-save");
    browser.wait_text("#conflict-value", "theirs");
    assert_eq!(stored(&cluster, "a").unwrap(), b"theirs");

    browser.eval(LOSE_AN_ANSWER);
    browser.activate("#editor-save");
    browser.wait_text("#editor-result", "Outcome unknown");
    assert_eq!(stored(&cluster, "a").unwrap(), b"old, mine");
    put(&cluster, "a", b"later");
    browser.activate("#editor-save");
    browser.wait("the editor closes", "!document.querySelector('#editor').open", TEXT);
    browser.wait_text("#key-value", "later");

    browser.activate("#key-delete");
    put(&cluster, "a", b"later");
    browser.activate("#delete-confirm");
    browser.wait_text("#key-result", "Not deleted: the key has changed");
    browser.activate("#key-new");
    browser.replace_text("a");
    browser.press("Enter");
    browser.wait_text("#editor-result", "this key already exists");
    assert_eq!(stored(&cluster, "a").unwrap(), b"later");

    browser.tab_to("#editor-key");
    browser.replace_text("b");
    browser.press("Enter");
    browser.wait_text("#key-result", "Saved");
    assert_eq!(stored(&cluster, "b").unwrap(), b"");
}

#[test]
fn unusual_keys_and_values_keep_every_byte() {
    if !can_run(&["curl"]) {
        return;
    }
    let Some((mut browser, cluster)) = start() else { return };
    browser.activate("#keys-tab");
    let mut check =
        |(key, name): (&str, &str), (value, shown): (&[u8], &str), (added, typed): (&[u8], &str)| {
            put(&cluster, key, value);
            open_key(&mut browser, name);
            browser.reload();
            browser.wait_text("#key-value", shown);
            assert_eq!(run_copied(&mut browser, "#key"), value, "{name}");
            append(&mut browser, typed);
            browser.wait_text("#key-result", "Saved");
            assert_eq!(stored(&cluster, key).unwrap(), [value, added].concat(), "{name}");
        };
    let json = br#"{"id":12345678901234567890,"id":[1.0,"\",{"]}"#;
    let formatted = "{\n  \"id\": 12345678901234567890,\n  \"id\": [\n    1.0,\n    \"\\\",{\"\n  ]\n}";
    check(("a/../b//c", "a/../b//c"), (json, formatted), (b" ", " "));
    check(("%3Cb%3E'%22$(id)%20%3F%23%25+", "<b>'\"$(id) ?#%+"), (b"<i>x</i>", "<i>x</i>"), (b"!", "!"));
    check(
        ("%C3%A9%E2%80%AE%0A", r"é\xe2\x80\xae\x0a"),
        (b"\xef\xbb\xbfone\r\n", "one"),
        (b"two\r\n", "two\n"),
    );
    check(("%5Cx41", r"\\x41"), (b"mixed\r\n\n\r", "mixed"), (b"A", " 41"));
    check(("k&key=%3D", "k&key=="), ("a\u{202e}b\u{85}".as_bytes(), "a<U+202E>b<U+0085>"), (b"c", "c"));
    check(("%FF%00", r"\xff\x00"), (b"\x00\xff\r", "00 ff 0d"), (b"\xfe", " fe"));
    assert_eq!(browser.problems, Vec::<String>::new());
}

#[test]
fn large_folders_are_skipped_and_paged() {
    let Some((mut browser, cluster)) = start() else { return };
    for batch in 0..101 {
        let pairs: Map<_, _> = (0..100).map(|i| (format!("big/{batch:03}{i:02}"), json!(""))).collect();
        assert_eq!(cluster.ask(0, &Request::post("/key", Value::Object(pairs).to_string())).status, 200);
    }
    put(&cluster, "big", b"");
    put(&cluster, "big0", b"");
    browser.wait_text("#figure-keys", "estimate");
    browser.activate("#keys-tab");
    wait_rows(&mut browser, &["big", "big/", "big0"]);
    let listings: HashSet<_> = browser.requested.iter().filter(|url| url.contains("/v1/kv")).collect();
    assert_eq!(listings.len(), 1);
    search(&mut browser, "big/");
    browser.activate("#tree .more");
    let names: Vec<String> = (0..200).map(|i| format!("{i:05}")).collect();
    wait_rows(&mut browser, &names.iter().map(String::as_str).chain(["Show more"]).collect::<Vec<_>>());
    cluster.delete(0, "big/00000", "");
    browser.wait("both pages stay", &format!("{ROWS}[0] === '00001' && {ROWS}.length === 201"), ROWS);
}

#[test]
fn token_for_a_prefix_can_browse_it() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let Some(mut browser) = browser::start("the dashboard with a token", &["--ignore-certificate-errors"])
    else {
        return;
    };
    let grants = json!({"name": "app", "read": ["app/"], "write": ["app/own"]});
    let created = cluster.ask(0, &Request::post("/v1/tokens", grants.to_string())).json();
    let token = created["token"].as_str().unwrap();
    put(&cluster, "app/own", b"1");
    put(&cluster, "app/shared", b"1");
    browser.size(1280, 800);
    browser.open(&format!("https://localhost:{}/", cluster.port(0)));
    browser.tab_to("#token");
    browser.type_text(token);
    browser.press("Enter");
    browser.wait_text("#table-rows", "shared");
    open_key(&mut browser, "app/own");
    browser.wait_text("#key-command", "Bearer $VAULTDB_TOKEN");
    assert!(!browser.eval("document.body.outerHTML").to_string().contains(token));
    append(&mut browser, "2");
    browser.wait_text("#key-result", "Saved");
    open_key(&mut browser, "app/shared");
    put(&cluster, "app/shared", b"live");
    browser.wait_text("#key-value", "live");
    assert_eq!(browser.eval("document.querySelector('#key-edit').offsetParent"), Value::Null);
    browser.eval("location.hash = 'usage'");
    browser.reload();
    browser.wait_text("#usage-total", "2 keys");
}

#[test]
fn fresh_node_shows_working_commands_and_counts_keys_exactly() {
    if !can_run(&["curl"]) {
        return;
    }
    let Some((mut browser, cluster)) = start() else { return };
    browser.wait_text("#first-steps", "Get started");
    flawless(&mut browser, "first steps");
    run_copied(&mut browser, "#steps li:nth-child(1)");
    assert_eq!(run_copied(&mut browser, "#steps li:nth-child(2)"), b"world");
    let listing: Value = serde_json::from_slice(&run_copied(&mut browser, "#steps li:nth-child(3)")).unwrap();
    assert_eq!(listing["items"][0]["key"], "hello");
    let revision = (0..20).map(|_| cluster.must_put(0, "hello", "again")).max().unwrap();
    browser.wait_text("#figure-keys", &format!("at revision {revision}"));
    assert_eq!(browser.text("#figure-keys dd"), "1");
}

#[test]
fn keys_are_live_and_many_writes_cause_few_requests() {
    let Some((mut browser, mut cluster)) = start() else { return };
    put(&cluster, "a/1", b"");
    put(&cluster, "b/1", b"first");
    browser.activate("#keys-tab");
    browser.activate("#tree [title='b/']");
    browser.activate("#tree .key");
    browser.wait_text("#key-value", "first");
    browser.tab_to("#tree .key");
    cluster.delete(0, "a/1", "");
    put(&cluster, "b/0", b"");
    wait_rows(&mut browser, &["b/", "0", "1"]);

    let (began, before) = (Instant::now(), browser.requested.len());
    (1..=500).for_each(|n| put(&cluster, "b/1", n.to_string().as_bytes()));
    browser.wait_text("#key-value", "500");
    // At most two rounds a second, each with a watch, two folders and the key.
    assert!((browser.requested.len() - before) as u64 <= 8 * (began.elapsed().as_secs() + 2));
    assert_eq!(browser.eval("document.activeElement.title"), "b/1");
    assert_eq!(browser.problems, Vec::<String>::new());

    cluster.kill9(0);
    browser.wait_text("#keys-live", "Not live");
    cluster.restart(0);
    cluster.wait_formed();
    cluster.delete(0, "b/1", "");
    browser.wait_text("#key-result", "This key was deleted");
    wait_rows(&mut browser, &["b/", "0"]);
}

#[test]
fn only_the_changes_that_are_shown_are_undone() {
    let Some((mut browser, cluster)) = start() else { return };
    put(&cluster, "app/logo", b"\xff\x00");
    let good = cluster.must_put(0, "app/color", "blue");
    cluster.delete(0, "app/logo", "");
    for key in ["app/color", "app/new", "other"] {
        put(&cluster, key, b"<b>red</b>");
    }
    browser.activate("#keys-tab");
    search(&mut browser, "app/");
    browser.activate("#key-changes");
    times_are_read_as_typed(&mut browser);
    browser.replace_text(&good.to_string());
    browser.press("Enter");
    browser.wait_text("#changes-result", "3 keys changed");
    browser.wait_text("#changes-rows", "<b>red</b>");
    for (scheme, width) in [("dark", 390), ("light", 1280)] {
        browser.scheme(scheme);
        browser.size(width, 800);
        flawless(&mut browser, scheme);
    }
    put(&cluster, "app/color", b"theirs");
    browser.activate("#changes-undo");
    browser.wait_text("#changes-result", "Stopped with 0 keys undone: the key \"app/color\"");

    browser.activate("#changes-search button");
    browser.wait_text("#changes-rows", "theirs");
    browser.eval(LOSE_AN_ANSWER);
    browser.activate("#changes-undo");
    browser.wait_text("#changes-result", "Outcome unknown");
    browser.activate("#changes-undo");
    browser.wait_text("#changes-result", "Done: 3 keys undone");
    wait_rows(&mut browser, &["color", "logo"]);
    assert_eq!(
        (stored(&cluster, "app/color").unwrap(), stored(&cluster, "other").is_some()),
        (b"blue".into(), true)
    );

    browser.activate("#changes-revert");
    browser.wait_text("#changes-result", "3 keys changed");
    browser.activate("#changes-undo");
    wait_rows(&mut browser, &["color", "new"]);
    assert_eq!(stored(&cluster, "app/color").unwrap(), b"theirs");
}

#[test]
fn changes_and_their_undo_cover_the_open_folder() {
    let Some((mut browser, cluster)) = start() else { return };
    for key in ["payments/pool", "shop/pool"] {
        put(&cluster, key, b"1");
    }
    browser.activate("#keys-tab");
    wait_rows(&mut browser, &["payments/", "shop/"]);
    browser.activate("#tree .folder");
    browser.wait_text("#folder-name", "payments/");
    browser.activate("#key-changes");
    browser.wait_text("#changes-result", "1 key changed");
    browser.activate("#changes-undo");
    browser.wait_text("#changes-result", "Done: 1 key undone");
    assert_eq!(["payments/pool", "shop/pool"].map(|key| stored(&cluster, key).is_some()), [false, true]);
}

fn times_are_read_as_typed(browser: &mut Browser) {
    browser.time_zone("Asia/Tokyo");
    browser.replace_text("2020-01-02 9:05");
    browser.press("Enter");
    browser.wait_text("#changes-result", "2 keys changed from revision 1 (2020-01-02 09:05:00");
    assert!(browser.requested.iter().any(|url| url.contains("from=2020-01-02%209%3A05&tz=Asia%2FTokyo")));
    browser.replace_text("5 minutes ago");
    browser.press("Enter");
    browser.wait("an age is read", "/^2 keys changed from revision 1 \\((?!2020)/.test(document.querySelector('#changes-result').textContent)", TEXT);
    let is_late_in_utc = browser.eval("new Date().getUTCHours() >= 20") == true;
    browser.time_zone(if is_late_in_utc { "America/Los_Angeles" } else { "UTC" });
    browser.replace_text("23:59");
    browser.press("Enter");
    browser.wait_text("#changes-result", "in the future");
}
