//! Links, diffs, a key's history and the view "Usage" of the dashboard, in a real browser. They share one node.

use serde_json::{json, Map, Value};

use crate::external::dashboard::{flawless, has_large_banner, TEXT};
use crate::external::dashboard_keys::{put, search, start, stored, wait_rows, LOSE_AN_ANSWER};
use crate::support::browser::Browser;
use crate::support::{Cluster, Request};

const TILES: &str = "[...document.querySelectorAll('#usage-map .tile')]";

#[test]
fn usage_leads_to_a_key_whose_version_is_restored() {
    let Some((mut browser, cluster)) = start() else { return };
    assert!(has_large_banner(&mut browser));
    usage_is_a_picture_to_click_into(&mut browser, &cluster);
    assert!(!has_large_banner(&mut browser));
    links_survive_a_reload_and_the_back_button(&mut browser);
    diff_shows_a_change_at_the_end_of_a_long_value(&mut browser, &cluster);
    restore_overwrites_only_what_it_has_shown(&mut browser, &cluster);
    deleted_key_is_restored_from_an_older_page(&mut browser, &cluster);
}

pub fn looks(browser: &mut Browser, what: &str) {
    for (scheme, width) in [("dark", 320), ("light", 1280)] {
        browser.scheme(scheme);
        browser.size(width, 800);
        flawless(browser, &format!("{what}, {scheme}"));
    }
}

fn wait_tiles(browser: &mut Browser, names: &str) {
    let shown = format!("{TILES}.map((tile) => tile.firstChild.textContent).join()");
    browser.wait("the picture has these tiles", &format!("{shown} === {}", json!(names)), &shown);
}

fn usage_is_a_picture_to_click_into(browser: &mut Browser, cluster: &Cluster) {
    put(cluster, "big/%FF/blob", &[b'x'; 6000]);
    put(cluster, "big/note", &[b'x'; 3000]);
    put(cluster, "tiny", b"");
    for _ in 0..30 {
        put(cluster, "hot/counter", &[b'x'; 3000]);
    }
    browser.wait_text("#caller-rows", "127.");
    let quota = Request::put("/v1/quotas?prefix=%3Cb%3E", br#"{"keys_max":0}"#);
    assert_eq!(cluster.ask(0, &quota).status, 200);
    browser.activate("#usage-tab");
    wait_tiles(browser, "big/,hot/,All others");
    browser.wait_text("#quota-rows", "<b>0 B0 of 0, full");
    browser.wait_text("#usage-total", "in 4 keys · 33 writes");
    browser.wait_text("#usage-rows", "tiny");
    let areas = browser.eval(&format!("{TILES}.map((tile) => tile.offsetWidth * tile.offsetHeight)"));
    let ratio = areas[0].as_f64().unwrap() / areas[1].as_f64().unwrap();
    assert!((2.9..3.1).contains(&ratio), "areas follow the sizes: {areas}");
    assert_eq!(browser.eval(&format!("{TILES}.map((tile) => tile.dataset.heat).join()")), "2,3,1");
    looks(browser, "the usage");

    browser.activate("#usage-measures [value=writes]");
    wait_tiles(browser, "hot/,big/,tiny");
    browser.eval("history.back()");
    wait_tiles(browser, "big/,hot/,All others");
    browser.click("#usage-map .tile");
    wait_tiles(browser, r"\xff/,note");
    browser.activate("#usage-map .tile");
    wait_tiles(browser, "blob");
    browser.reload();
    browser.wait_text("#usage-path", r"All keysbig/\xff/");
    browser.activate("#usage-map .tile");
    browser.wait_text("#key-name", r"big/\xff/blob");
}

fn links_survive_a_reload_and_the_back_button(browser: &mut Browser) {
    assert_eq!(browser.eval("location.hash"), "#keys?prefix=big/%FF/&key=big/%FF/blob");
    browser.eval("location.hash = 'keys?key=hot/counter'");
    browser.reload();
    browser.wait_text("#tree [aria-current=true]", "counter");
    browser.activate("#key-close");
    browser.activate("#tree [title='big/']");
    browser.reload();
    wait_rows(browser, &["big/", "note", r"\xff/", "hot/", "tiny"]);
    search(browser, "big/n");
    browser.activate("#tree .key");
    browser.wait_text("#key-name", "big/note");
    browser.eval("history.back()");
    browser.wait_text(".no-key", "Select a key");
    browser.reload();
    wait_rows(browser, &["note"]);
    browser.eval("history.forward()");
    browser.wait_text("#key-name", "big/note");
}

/// 1.6 KB of JSON in one line.
fn config(last: &str) -> String {
    let mut settings: Map<_, _> = (0..70).map(|i| (format!("setting_{i:02}"), json!("default"))).collect();
    settings.insert("timeout".into(), last.into());
    Value::Object(settings).to_string()
}

fn diff_shows_a_change_at_the_end_of_a_long_value(browser: &mut Browser, cluster: &Cluster) {
    let good = cluster.must_put(0, "config", &config("short"));
    put(cluster, "config", config("lo\u{202e}ng").as_bytes());
    search(browser, "config");
    browser.activate("#key-changes");
    browser.replace_text(&good.to_string());
    browser.press("Enter");
    browser.wait_text("#changes-rows del", r#""timeout": "short""#);
    browser.wait_text("#changes-rows ins", r#""timeout": "lo<U+202E>ng""#);
    browser.wait_text("#changes-rows del mark", "short");
    let shown = browser.text("#changes-rows");
    assert!(shown.contains("setting_69") && !shown.contains("setting_50"), "only some context: {shown}");
    browser.activate("#changes-rows a");
    browser.wait_text("#history-rows ins", "<U+202E>");
}

fn restore_overwrites_only_what_it_has_shown(browser: &mut Browser, cluster: &Cluster) {
    let age_ms =
        browser.eval("Date.now() - Date.parse(document.querySelector('#history-rows time').textContent)");
    assert!((0..3_600_000).contains(&age_ms.as_i64().unwrap()), "{age_ms}");
    browser.activate("#history-rows li:nth-child(2) summary");
    looks(browser, "the history");
    browser.activate("#history-rows .restore");
    browser.wait_text("#restore-diff ins", "short");
    looks(browser, "the question");
    put(cluster, "config", config("theirs").as_bytes());
    browser.activate("#restore-confirm");
    browser.wait_text("#restore-result", "Not restored");
    browser.wait_text("#restore-diff del", "theirs");
    assert_eq!(stored(cluster, "config").unwrap(), config("theirs").as_bytes());

    browser.eval(LOSE_AN_ANSWER);
    browser.activate("#restore-confirm");
    browser.wait_text("#restore-result", "Outcome unknown");
    browser.activate("#restore-confirm");
    browser.wait_text("#key-result", "Restored at revision");
    assert_eq!(stored(cluster, "config").unwrap(), config("short").as_bytes());
    browser.wait("it was written once", "document.querySelectorAll('#history-rows li').length === 4", TEXT);
}

fn deleted_key_is_restored_from_an_older_page(browser: &mut Browser, cluster: &Cluster) {
    put(cluster, "%FE", b"\x00\xff");
    let oldest = cluster.must_put(0, "other", "");
    (0..20).for_each(|n| put(cluster, "%FE", n.to_string().as_bytes()));
    cluster.delete(0, "%FE", "");
    let compact = Request::post("/v1/compact", json!({ "revision": oldest }).to_string());
    assert_eq!(cluster.ask(0, &compact).status, 200);
    browser.eval("location.hash = 'keys?key=%FE'");
    browser.wait_text("#key-facts", "does not exist");
    browser.wait_text("#history-rows summary", "Deleted");
    browser.activate("#history-older");
    browser.wait_text("#history-result", &format!("the history begins at revision {oldest}"));
    browser.activate("#history-rows li:nth-child(22) summary");
    browser.wait_text("#history-rows li:nth-child(22)", "00 ff");
    browser.activate("#history-rows li:nth-child(22) .restore");
    browser.wait_text("#restore-hint", "creates the key again");
    browser.activate("#restore-confirm");
    browser.wait_text("#key-result", "Restored");
    assert_eq!(stored(cluster, "%FE").unwrap(), b"\x00\xff");
}
