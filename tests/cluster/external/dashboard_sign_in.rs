//! The dashboard of a secure cluster, in a real browser: signing in and out, and the list of access tokens.

use serde_json::json;

use crate::external::dashboard::{flawless, TEXT};
use crate::support::browser::{self, Browser};
use crate::support::Cluster;

/// Lets the page believe that its node needs a token, and passes on what is allowed.
const SECURE: &str = r#"(() => {
  const send = window.fetch;
  const answer = (status, body) => new Response(JSON.stringify(body), { status });
  const none = { read: [], write: [], operator: false, admin: false, join: false, expires_ms: null };
  const tokens = [
    { ...none, name: 'admin', admin: true },
    { ...none, name: 'app', read: ['app/'], write: [''], operator: true, expires_ms: 1 },
  ];
  window.confirm = (question) => question.includes(' app?');
  window.fetch = async (path, options) => {
    const token = options.headers?.Authorization;
    if (token === 'Bearer vdb_reader') return answer(403, {});
    if (token !== 'Bearer vdb_admin') return answer(401, {});
    if (path === '/v1/tokens') return answer(200, { tokens });
    if (options.method !== 'DELETE') return send(path, options);
    tokens.splice(tokens.findIndex(({ name }) => path === `/v1/tokens/${name}`), 1);
    return answer(200, { revoked: true });
  };
})()"#;

const ASKS: &str =
    "document.querySelector('#sign-in')?.hidden === false && document.activeElement.id === 'token' \
     && document.querySelectorAll('.node-card, #token-rows tr').length === 0";
const SHOWS: &str = "document.querySelector('#sign-in')?.hidden \
     && document.querySelector('#verdict').textContent === 'The node is healthy'";
const ROWS: &str = "[...document.querySelectorAll('#token-rows tr')]\
     .map((row) => [...row.children].slice(0, 3).map((cell) => cell.textContent))";

fn sign_in(browser: &mut Browser, token: &str) {
    let submit = format!(
        "document.querySelector('#token').value = '{token}'; document.querySelector('#sign-in button').click()"
    );
    browser.eval(&submit);
}

/// Checks both colour schemes at the width of a desktop and of a small phone.
pub fn looks(browser: &mut Browser, what: &str) {
    for (scheme, width) in [("dark", 1280), ("light", 320)] {
        browser.scheme(scheme);
        browser.size(width, 900);
        flawless(browser, what);
        let wide = "document.documentElement.scrollWidth <= window.innerWidth";
        assert_eq!(browser.eval(wide), true, "{what}: wider than {width} pixels");
    }
}

#[test]
fn signs_in_and_out() {
    let Some(mut browser) = browser::start("the dashboard's sign-in", &[]) else { return };
    let cluster = Cluster::start(1);
    let page = format!("http://localhost:{}/", cluster.port(0));
    browser.prepare_pages(SECURE);
    browser.open(&page);
    browser.wait("the page asks for a token", ASKS, TEXT);
    looks(&mut browser, "the form");
    sign_in(&mut browser, "vdb_unknown");
    browser.wait_text("#sign-in-result", "is not valid");
    assert_eq!(browser.eval(ASKS), true);
    sign_in(&mut browser, "vdb_reader");
    browser.wait_text("#verdict-more", "lacks the grant monitor");
    browser.activate("#sign-out");
    browser.wait("the page asks again", ASKS, TEXT);

    sign_in(&mut browser, " vdb_admin ");
    browser.wait("the page shows the cluster", SHOWS, TEXT);
    browser.wait("the tokens are listed", &format!("{ROWS}.length === 2"), TEXT);
    let app = json!(["app", "read the prefix app/, write all keys, operator", "expired"]);
    assert_eq!(browser.eval(ROWS), json!([["admin", "everything", "never"], app]));
    looks(&mut browser, "the tokens");
    for name in ["admin", "app"] {
        browser.eval(&format!("document.querySelector('[aria-label=\"Revoke {name}\"]').click()"));
    }
    browser.wait(
        "only the confirmed one is revoked",
        &format!("{ROWS}.join() === 'admin,everything,never'"),
        TEXT,
    );

    browser.open(&page);
    browser.wait("a reload needs no new sign-in", SHOWS, TEXT);
    browser.eval("document.querySelector('#sign-out').click()");
    browser.wait("the page has forgotten all", &format!("{ASKS} && sessionStorage.length === 0"), TEXT);
    assert_eq!(browser.problems, Vec::<String>::new());
}
