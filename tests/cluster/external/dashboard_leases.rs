//! Leases and locks on the dashboard, in a real browser.

use crate::external::dashboard::flawless;
use crate::external::dashboard_keys::{append, open_key, start, LOSE_AN_ANSWER};
use crate::support::{Client, Request};

#[test]
fn holders_and_waiters_are_shown() {
    let Some((mut browser, cluster)) = start() else { return };
    browser.activate("#leases-tab");
    browser.wait_text("#lease-count", "0 leases");
    let lock = |holder| {
        Request::post("/v1/locks/jobs/report?timeout=60s", format!(r#"{{"ttl":"1h","holder":"{holder}"}}"#))
    };
    let held = cluster.ask(0, &lock("<b>ada")).json();
    let mut waiter = Client::new(cluster.port(0));
    waiter.send_only(&lock("bob")).unwrap();
    cluster.put(0, "services/web-1", "", "ttl=5m");
    for (column, text) in
        [(5, "bob"), (1, "jobs/report"), (2, "<b>ada"), (3, &held["fence"].to_string()), (4, "left")]
    {
        browser.wait_text(&format!("#lock-rows tr > :nth-child({column})"), text);
    }
    browser.wait_text("#lease-rows", "services/web-1");
    for (scheme, width) in [("dark", 390), ("light", 1280)] {
        browser.scheme(scheme);
        browser.size(width, 800);
        flawless(&mut browser, scheme);
    }
    let lease = held["lease"].as_str().unwrap();
    let revoke = format!("[aria-label='Revoke lease {lease}']");
    browser.activate(&revoke);
    browser.wait_text("#revoke-keys", "jobs/report/");
    flawless(&mut browser, "the question");
    browser.press("Enter");
    let status = || cluster.ask(0, &Request::get(format!("/v1/leases/{lease}"))).status;
    assert_eq!(status(), 200, "the default is to cancel");
    browser.activate(&revoke);
    browser.eval(LOSE_AN_ANSWER);
    browser.activate("#revoke-confirm");
    browser.wait_text("#revoke-result", "Outcome unknown");
    browser.activate("#revoke-confirm");
    browser.wait_text("#revoked", "has ended");
    assert_eq!(status(), 404);
    browser.wait_text("#lock-rows td", "bob");

    for _ in 0..100 {
        cluster.ask(0, &Request::post("/v1/leases", r#"{"ttl":"1h"}"#));
    }
    browser.activate("#leases-next");
    browser.wait_text("#lease-count", "2 leases on this page");
}

#[test]
fn edit_and_undo_keep_the_lease_of_a_key() {
    let Some((mut browser, cluster)) = start() else { return };
    let written = cluster.put(0, "session", "", "ttl=1h");
    let lease = written.header("vault-lease").unwrap();
    browser.activate("#keys-tab");
    open_key(&mut browser, "session");
    browser.wait_text("#key-facts", lease);
    for text in ["first", "second"] {
        append(&mut browser, text);
        browser.wait_text("#key-value", text);
        browser.wait("the editor closes", "!document.querySelector('#editor').open", "''");
    }
    browser.activate("#key-changes");
    browser.wait_text("#changes-rows", "Has a lease");
    browser.activate("#changes-undo");
    browser.wait_text("#changes-result", "Done in part: 0 keys undone, 1 with a lease left alone");
    browser.activate("#changes .cancel");
    assert_eq!(cluster.get(0, "session", "").header("vault-lease"), Some(lease));

    browser.activate("#key-edit");
    cluster.ask(0, &Request::delete(format!("/v1/leases/{lease}")));
    browser.activate("#editor-save");
    browser.wait_text("#editor-lease", "never expires");
    assert_eq!(cluster.must_get(0, "session"), None);

    browser.reload();
    browser.activate("#history-rows li:nth-child(2) summary");
    browser.activate("#history-rows li:nth-child(2) .restore");
    browser.wait_text("#restore-result", "Cannot restore: this version belonged to lease");
}
