//! Search, folders and authors in the dashboard, in a real browser and with hostile text.

use serde_json::{json, Value};

use crate::external::dashboard_history::looks;
use crate::external::dashboard_keys::{put, search, stored, wait_rows, LOSE_AN_ANSWER};
use crate::support::browser::{self, Browser};
use crate::support::commands::{client, fails, input, output_of, without_marks};
use crate::support::{Cluster, Plan, Request};

const MARKUP: &str = "<img src=x onerror=window.hacked=1>";

#[test]
fn hostile_text_is_found_attributed_copied_exported_and_deleted() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let Some(mut browser) = browser::start("folders in the dashboard", &["--ignore-certificate-errors"])
    else {
        return;
    };
    let author = format!("{MARKUP}\u{202e}nimda");
    let created = cluster
        .ask(0, &Request::post("/v1/users", json!({"name": author, "password": "secret"}).to_string()));
    assert!(created.status < 300, "{}", created.text());
    fails(&mut client(&cluster, &["user", "grant", &author, "root"]), 0, &[]);
    let write = ["put", &format!("{MARKUP}/DB_HOST"), MARKUP, "--user", &author, "--password-file", "-"];
    fails(client(&cluster, &write).stdin(input("secret")), 0, &[]);
    put(&cluster, "app/url", b"<script>db_host</script>");

    let token = cluster.ask(0, &Request::post("/v1/tokens", r#"{"name":"page","admin":true}"#)).json();
    browser.size(1280, 800);
    browser.open(&format!("https://localhost:{}/#keys", cluster.port(0)));
    browser.tab_to("#token");
    browser.type_text(token["token"].as_str().unwrap());
    browser.press("Enter");
    wait_rows(&mut browser, &[&format!("{MARKUP}/"), "app/"]);
    search_leads_to_the_author(&mut browser);
    folder_is_copied_and_exported(&mut browser, &cluster);
    delete_takes_only_what_it_has_counted(&mut browser, &cluster);
    assert_eq!(browser.eval("!window.hacked && !document.querySelector('main img, dialog img')"), true);
}

fn search_leads_to_the_author(browser: &mut Browser) {
    search(browser, "DB_HOST");
    browser.wait_text("#match-rows", &format!("{MARKUP}/DB_HOSTapp/url"));
    looks(browser, "the search");
    browser.activate("#match-rows .key");
    browser.wait_text("#key-value", MARKUP);
    browser.activate("#key-history");
    browser.wait_text("#history-rows .author", &format!("by user {MARKUP}<U+202E>nimda"));
    looks(browser, "the author");
    browser.activate("#key-close");
    search(browser, &format!("{MARKUP}/"));
    browser.activate("#key-changes");
    browser.activate("#changes-log summary");
    browser.wait_text("#changes-log-rows", &format!("<U+202E>nimda set {MARKUP}/DB_HOST"));
    looks(browser, "the log");
    browser.activate("dialog[open] .cancel");
}

fn folder_is_copied_and_exported(browser: &mut Browser, cluster: &Cluster) {
    looks(browser, "the folder");
    put(cluster, "app/DB_HOST", b"other");
    browser.activate("#folder-copy");
    browser.replace_text("app");
    browser.press("Enter");
    browser.wait_text("#folder-result", "exists with another value");
    looks(browser, "the copy");
    browser.click("#folder-overwrite");
    browser.activate("#folder-confirm");
    browser.wait_text("#key-result", "Copied 1 key to app/");
    assert_eq!(stored(cluster, "app/DB_HOST").unwrap(), MARKUP.as_bytes());

    search(browser, "app/");
    browser.eval("URL.createObjectURL = (blob) => { window.exported = blob; return 'data:,'; }; HTMLAnchorElement.prototype.click = () => {}; 0");
    browser.activate("#folder-export");
    browser.wait_text("#key-result", "Exported as app.ndjson");
    let exported = without_marks(&output_of(cluster, "export app/")) + "\n";
    assert_eq!(browser.eval("window.exported.text()"), Value::from(exported));
}

fn delete_takes_only_what_it_has_counted(browser: &mut Browser, cluster: &Cluster) {
    browser.activate("#folder-delete");
    browser.wait_text("#folder-result", "It has 2 keys");
    looks(browser, "the delete");
    put(cluster, "app/new", b"");
    browser.activate("#folder-confirm");
    browser.wait_text("#folder-result", "Not deleted");
    browser.activate("dialog[open] .cancel");
    browser.activate("#folder-delete");
    browser.wait_text("#folder-result", "It has 3 keys");
    browser.eval(LOSE_AN_ANSWER);
    browser.activate("#folder-confirm");
    browser.wait_text("#folder-result", "Outcome unknown");
    browser.activate("#folder-confirm");
    browser.wait_text("#key-result", "Deleted 3 keys");
    assert!(output_of(cluster, "log --by page").contains("[token page]  delete app/url"));
    assert_eq!(output_of(cluster, "ls --folders"), format!("{MARKUP}/"));
}
