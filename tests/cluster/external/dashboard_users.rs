//! The dashboard of a real secure node, in a browser: users and roles, and signing in with a password.

use serde_json::{json, Value};

use crate::external::dashboard::TEXT;
use crate::external::dashboard_sign_in::looks;
use crate::support::browser::{self, Browser};
use crate::support::commands::{client, input, succeeds};
use crate::support::{Cluster, Plan, Request};

/// Would be an element if the page took it for HTML, and needs escapes in a path.
const ROLE: &str = "<i>a/b";

pub fn sign_in(browser: &mut Browser, name: &str, password: &str) {
    browser.wait("the page asks", "document.querySelector('#sign-in')?.hidden === false", TEXT);
    for (field, text) in [("#user-name", name), ("#user-password", password)] {
        browser.tab_to(field);
        browser.replace_text(text);
    }
    browser.press("Enter");
}

/// Opens the dialog with a button, fills its fields, and confirms it.
pub fn change(browser: &mut Browser, button: &str, fields: &[(&str, &str)]) {
    browser.click(&if button.starts_with('#') { button.into() } else { format!("[aria-label='{button}']") });
    browser.wait("the dialog is open", "document.querySelector('#account').open", TEXT);
    for (name, value) in fields {
        let field = format!("document.querySelector('#account [name={name}]:enabled')");
        browser
            .eval(&format!("{field}.value = {}; {field}.dispatchEvent(new Event('change'))", json!(value)));
    }
    browser.activate("#account-confirm");
}

fn stored(cluster: &Cluster, kind: &str) -> Value {
    cluster.ask(0, &Request::get(format!("/v1/{kind}"))).json()[kind].take()
}

#[test]
fn an_admin_manages_a_user_who_then_signs_in() {
    let Some(mut browser) = browser::start("users on the dashboard", &["--ignore-certificate-errors"]) else {
        return;
    };
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    for args in [&["user", "add", "boss"][..], &["user", "grant", "boss", "root"], &["put", "app/a", "1"]] {
        succeeds(client(&cluster, args).stdin(input("first")));
    }
    browser.size(1280, 800);
    browser.open(&format!("https://localhost:{}/#users", cluster.port(0)));
    sign_in(&mut browser, "boss", "wrong");
    browser.wait_text("#sign-in-result", "the password is wrong");
    sign_in(&mut browser, "boss", "first");
    browser.wait_text("#user-rows", "boss");

    for (again, name, refusal) in [("other", "ada", "differ"), (" pä ", "boss", "already exists")] {
        change(&mut browser, "#user-new", &[("name", name), ("password", " pä "), ("again", again)]);
        browser.wait_text("#account-result", refusal);
        browser.activate("#account .cancel");
    }
    let grant = format!("Grant a permission to {ROLE}");
    for (button, fields, done) in [
        ("#user-new", &[("name", "ada"), ("password", " pä "), ("again", " pä ")][..], "ada is added"),
        ("#role-new", &[("name", ROLE)], "<i>a/b is added"),
        (&grant, &[("rights", "readwrite"), ("key", "app/")], "may read and write the prefix app/"),
        (&grant, &[("kind", "start"), ("key", "b"), ("end", "\\xff")], "may read from b to before \\xff"),
        ("Grant a role to ada", &[("role", ROLE)], "ada has the role <i>a/b"),
    ] {
        change(&mut browser, button, fields);
        browser.wait_text("#users-result", done);
    }
    let app = json!({"rights": "readwrite", "prefix": "app/"});
    let range = json!({"rights": "read", "start": "b", "end_base64": "/w=="});
    assert_eq!(stored(&cluster, "roles"), json!([{"name": ROLE, "permissions": [app, range]}]));
    looks(&mut browser, "the users");
    browser.size(1280, 800);
    browser.click("#user-rows .grants button");
    browser.wait_text("#account-title", "Revoke the role <i>a/b from ada?");
    browser.activate("#account .cancel");
    browser.click("#role-rows .grants li:last-child button");
    browser.activate("#account-confirm");
    browser.wait_text("#users-result", "has lost its permission");
    assert_eq!(stored(&cluster, "roles")[0]["permissions"], json!([app]));

    change(&mut browser, &grant, &[("key", "app/*")]);
    browser.wait_text("#account-result", "is not a pattern");
    browser.activate("#account .cancel");
    for (fields, allowance) in [
        (&[("key", "a*"), ("literal", "true")][..], "read the prefix a*"),
        (&[("kind", "all")], "read all keys"),
        (&[("kind", "monitor")], "read metrics and the cluster view"),
    ] {
        change(&mut browser, &grant, fields);
        browser.wait_text("#users-result", &format!("may {allowance}"));
        change(&mut browser, &format!("Revoke {allowance} from {ROLE}"), &[]);
        browser.wait_text("#users-result", &format!("lost its permission to {allowance}"));
    }

    change(&mut browser, "Password of boss", &[("password", "second"), ("again", "second")]);
    browser.wait_text("#sign-in-result", "session has ended");
    let left = "[...document.querySelectorAll('[type=password]')].map((field) => field.value).join('') \
        + document.querySelector('#user-rows').textContent + sessionStorage.length";
    assert_eq!(browser.eval(left), "0");
    sign_in(&mut browser, "ada", " pä ");
    browser.wait_text("#verdict-more", "lacks the grant monitor");
    assert_eq!(browser.eval("document.querySelector('#users-tab').hidden"), true);
    browser.eval("location.hash = 'keys?key=app/a'");
    browser.wait_text("#key-value", "1");

    browser.eval("history.replaceState(null, '', '#users')");
    browser.activate("#sign-out");
    sign_in(&mut browser, "boss", "second");
    for (button, done) in [
        ("Revoke <i>a/b from ada", "no longer has"),
        ("Remove the role <i>a/b", "a/b is removed"),
        ("Remove the user ada", "ada is removed"),
    ] {
        change(&mut browser, button, &[]);
        browser.wait_text("#users-result", done);
    }
    assert_eq!(stored(&cluster, "roles"), json!([]));
    assert_eq!(stored(&cluster, "users"), json!([{"name": "boss", "roles": ["root"], "has_password": true}]));
}
