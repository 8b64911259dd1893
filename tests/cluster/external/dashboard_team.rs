//! The dashboard in a real browser, for a user who may write one folder and read another.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::external::dashboard::TEXT;
use crate::external::dashboard_sign_in::looks;
use crate::external::dashboard_users::{change, sign_in};
use crate::features::team_members::start_with_ada;
use crate::support::browser::{self, Browser};
use crate::support::commands::{client, output_of, succeeds};
use crate::support::Request;

const NOTE: &str = "3f2a91c <b>Raise</b> the pool";
const ROWS: &str = "[...document.querySelectorAll('#table-rows tr')].map((row) => [0, 1, 3].map((at) => row.children[at].textContent))";
const OFFERED: &str = "[...document.querySelectorAll('#keys-view button')].filter((button) => button.offsetParent && !button.disabled)\
    .map((button) => button.textContent.trim()).filter((text) => /^(New|Edit|Delete|Move|Rename)/.test(text))";

/// Checks the page at the widths of a laptop and of a phone, and leaves screenshots in the temporary directory of the build.
fn inspect(browser: &mut Browser, name: &str) {
    looks(browser, name);
    for (device, width, height) in [("phone", 390, 1_400), ("laptop", 1_280, 800)] {
        browser.size(width, height);
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("team-{name}-{device}.png"));
        fs::write(file, browser.screenshot(width, height)).unwrap();
    }
    let page = browser.eval("document.documentElement.outerHTML").to_string();
    assert!(!page.contains("salaries"), "{name} shows a foreign name");
}

#[test]
fn a_user_sees_its_two_folders_and_only_the_actions_that_it_may_take() {
    let Some(mut browser) = browser::start("a team's dashboard", &["--ignore-certificate-errors"]) else {
        return;
    };
    let cluster = start_with_ada(1);
    let token = output_of(&cluster, "token create deploy --write-all");
    for (key, value) in [
        ("teams/shop/db/connection_pool_size", "50"),
        ("teams/shop/password", "hunter2"),
        ("teams/salaries/ada", "1"),
        ("salaries", "1"),
        ("common/time_zone", "Europe/Berlin"),
    ] {
        succeeds(client(&cluster, &["put", key, value, "-m", NOTE]).env("VAULTDB_TOKEN", &token));
    }
    browser.size(1_280, 800);
    browser.open(&format!("https://localhost:{}/", cluster.port(0)));
    sign_in(&mut browser, "ada", "first");
    browser.wait_text("#own-folders", "teams/shop/");
    inspect(&mut browser, "start");

    browser.click("#own-folders li:last-child a");
    browser.wait_text("#table-rows", "hunter2");
    let by = format!("token deploy{NOTE}");
    assert_eq!(
        browser.eval(ROWS),
        json!([["db/connection_pool_size", "50", by], ["password", "hunter2", by]])
    );
    assert_ne!(browser.eval(OFFERED), json!([]));
    inspect(&mut browser, "folder");
    browser.click("#hide-values");
    browser.wait_text("#table-rows", "hidden");
    browser.click("#table-rows tr:last-child button");
    browser.wait_text("#key-author", NOTE);
    assert_eq!(browser.eval("document.body.innerText.includes('hunter2')"), false);
    browser.click("#hide-values");
    browser.wait_text("#key-value", "hunter2");

    browser.eval("location.hash = 'keys?key=common/time_zone'");
    browser.wait_text("#key-value", "Europe/Berlin");
    // A new key could still go into the other folder.
    assert_eq!(browser.eval(&format!("{OFFERED}.filter((text) => !text.startsWith('New'))")), json!([]));
    inspect(&mut browser, "key");

    change(
        &mut browser,
        "#own-password",
        &[("current", "first"), ("password", "second"), ("again", "second")],
    );
    browser.wait_text("#own-result", "Your password is changed");
    let session = "Object.values(sessionStorage).find((value) => value.length > 40)";
    let status = |token: &str| {
        cluster.ask(0, &Request::get("/v1/caller").header("Authorization", &format!("Bearer {token}"))).status
    };
    let token = crate::support::eventually("the page signs in again", browser::PAGE_LIMIT, || {
        let token = browser.eval(session).as_str().unwrap_or("none").to_owned();
        (status(&token) == 200).then_some(token).ok_or(String::new())
    });
    browser.activate("#sign-out");
    browser.wait("the page asks again", "document.querySelector('#sign-in')?.hidden === false", TEXT);
    assert_eq!(status(&token), 401);
}
