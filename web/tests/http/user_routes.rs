//! Managing users and roles, and signing in with a password.

use std::fs;

use serde_json::{json, Value};
use vaultdb_actors::replica::Replica;
use vaultdb_kv::users::UserChange;

use crate::client::Answer;
use crate::openapi::check_answers;
use crate::server::{until, TestServer};

const PASSWORD: &str = " correct hörse ";

fn post(server: &TestServer, path: &str, body: Value) -> Answer {
    server.post(&format!("/v1/{path}"), body.to_string())
}

fn sign_in(server: &TestServer, name: &str, password: &str) -> Answer {
    let body = json!({ "name": name, "password": password }).to_string();
    server.conn_with("").call("POST", "/v1/sessions", "", Some(body.as_bytes()))
}

/// Adds a user with a role, and returns its session.
fn user_with(server: &TestServer, name: &str, role: &str) -> String {
    post(server, "users", json!({ "name": name, "password": PASSWORD })).ok();
    post(server, "roles", json!({ "name": role })).ok();
    post(server, &format!("users/{name}/grant"), json!({ "role": role })).ok();
    sign_in(server, name, PASSWORD).ok()["token"].as_str().unwrap().to_owned()
}

#[test]
fn each_change_decides_what_a_session_may_do() {
    let server = TestServer::secure(|_, _| ());
    let session = user_with(&server, "ada", "app");
    let put = || server.conn_with(&session).call("PUT", "/v1/kv/app/a", "", Some(b"1")).status;
    assert_eq!(put(), 403);
    for (path, body, status) in [
        ("roles/app/grant", json!({ "rights": "write", "prefix": "app/" }), 200),
        ("roles/app/grant", json!({ "rights": "read", "prefix": "app/" }), 403),
        ("roles/app/grant", json!({ "rights": "readwrite", "key": "app/a" }), 200),
        ("users/ada/revoke", json!({ "role": "app" }), 403),
        ("users/ada/grant", json!({ "role": "app" }), 200),
        ("roles/app/revoke", json!({ "key": "app/a" }), 403),
        ("users/ada/password", json!({ "password": "new" }), 401),
    ] {
        post(&server, path, body).ok();
        assert_eq!(put(), status, "after {path}");
    }
    let [old, unknown] = ["ada", "nobody"].map(|name| sign_in(&server, name, PASSWORD));
    assert_eq!(old.problem(401, "unauthenticated"), unknown.problem(401, "unauthenticated"));
    sign_in(&server, "ada", "new").ok();
    post(&server, "users/ada/password", json!({ "password": null })).ok();
    sign_in(&server, "ada", "new").problem(401, "unauthenticated");
    server.delete("/v1/roles/app").ok();
    assert_eq!(
        server.get("/v1/users/ada").ok(),
        json!({ "name": "ada", "roles": [], "has_password": false })
    );
    server.delete("/v1/users/ada").ok();
    server.get("/v1/users/ada").problem(404, "user_not_found");
    server.get("/v1/roles/app").problem(404, "role_not_found");
}

#[test]
fn permissions_are_stored_as_etcd_has_them_and_revoked_as_they_are_shown() {
    let server = TestServer::secure(|_, _| ());
    post(&server, "roles", json!({ "name": "a/b %" })).ok();
    let path = "roles/a%2Fb%20%25";
    for (scope, key, end) in [
        (json!({ "key": "a" }), &b"a"[..], &b""[..]),
        (json!({ "prefix": "a/" }), b"a/", b"a0"),
        (json!({ "prefix_base64": "Yf8=" }), b"a\xff", b"b"),
        (json!({ "start": "a" }), b"a", b"\0"),
        (json!({ "start": "\0", "end_base64": "/w==" }), b"\0", b"\xff"),
    ] {
        let mut permission = scope.clone();
        permission["rights"] = "readwrite".into();
        post(&server, &format!("{path}/grant"), permission.clone()).ok();
        let stored = server.fake.tokens().users().roles()["a/b %"].permissions[0].clone();
        assert_eq!((&stored.key[..], &stored.end[..]), (key, end), "{scope}");
        assert_eq!(server.get(&format!("/v1/{path}")).ok()["permissions"], json!([permission]));
        post(&server, &format!("{path}/revoke"), scope).ok();
    }
}

#[test]
fn all_keys_and_a_star_are_granted_by_their_words() {
    let server = TestServer::secure(|_, _| ());
    post(&server, "roles", json!({ "name": "app" })).ok();
    for (granted, shown, revoked) in [
        (json!({ "rights": "read", "all": true }), "", json!({ "all": true })),
        (json!({ "rights": "read", "all": true }), "", json!({ "prefix": "" })),
        (json!({ "rights": "read", "prefix": "a*", "literal": true }), "a*", json!({ "prefix": "a*" })),
    ] {
        post(&server, "roles/app/grant", granted).ok();
        assert_eq!(
            server.get("/v1/roles/app").ok()["permissions"],
            json!([{ "rights": "read", "prefix": shown }])
        );
        post(&server, "roles/app/revoke", revoked).ok();
    }
}

#[test]
fn mistakes_are_named_and_change_nothing() {
    let server = TestServer::secure(|_, _| ());
    user_with(&server, "ada", "app");
    server.token("job", Default::default(), None);
    let before = server.fake.tokens().users().revision();
    for (path, body, status, named) in [
        ("users", json!({ "name": "ada" }), 409, "already exists"),
        ("users", json!({ "name": "job" }), 409, "access token"),
        ("users", json!({ "name": "a\n" }), 400, "control characters"),
        ("users", json!({ "name": "bob", "pasword": "p" }), 400, "pasword"),
        ("users", json!({ "name": "bob", "password": "" }), 400, "empty"),
        ("users", json!({ "name": "bob", "password": "p".repeat(73) }), 400, "the limit is 72"),
        ("users?role=root", json!({ "name": "bob" }), 400, "role"),
        ("users/ada/password", json!({}), 400, "password"),
        ("users/%FF/grant", json!({ "role": "app" }), 400, "UTF-8"),
        ("users/bob/grant", json!({ "role": "app" }), 404, "no such user"),
        ("users/ada/grant", json!({ "role": "other" }), 404, "no such role"),
        ("users/ada/revoke", json!({ "role": "other" }), 409, "does not have"),
        ("roles/app/grant", json!({ "prefix": "a" }), 400, "rights"),
        ("roles/app/grant", json!({ "rights": "read" }), 400, "give a key"),
        ("roles/app/grant", json!({ "rights": "read", "key": "" }), 400, "empty"),
        ("roles/app/grant", json!({ "rights": "read", "key": "a", "end": "b" }), 400, "give a key"),
        ("roles/app/grant", json!({ "rights": "read", "start": "a", "ends": "b" }), 400, "ends"),
        ("roles/app/grant", json!({ "rights": "read", "start": "", "end": "\0" }), 400, "no keys"),
        ("roles/app/grant", json!({ "rights": "read", "prefix": "" }), 400, "\"all\": true"),
        ("roles/app/grant", json!({ "rights": "read", "start": "", "literal": true }), 400, "\"all\": true"),
        ("roles/app/grant", json!({ "rights": "read", "prefix": "app/*" }), 400, "\"literal\": true"),
        ("roles/app/grant", json!({ "rights": "read", "key": "app/*" }), 400, "\"literal\": true"),
        ("roles/app/grant", json!({ "rights": "read", "all": true, "prefix": "a" }), 400, "give a key"),
        ("roles/app/grant", json!({ "rights": "read", "all": true, "start": "a" }), 400, "a start"),
        ("roles/app/grant", json!({ "rights": "read", "all": false }), 400, "give a key"),
        ("roles/app/grant", json!({ "rights": "read", "monitor": true }), 400, "alone"),
        ("roles/app/revoke", json!({ "prefix": "a" }), 409, "no permission"),
    ] {
        let answer = post(&server, path, body);
        let problem = answer.json();
        assert_eq!((answer.status, &problem["applied"]), (status, &json!("no")), "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(named), "{problem}");
    }
    assert_eq!(server.fake.tokens().users().revision(), before);
    sign_in(&server, "ada", &"p".repeat(5_000)).problem(413, "body_too_large");

    let open = TestServer::start();
    open.get("/v1/users").problem(409, "conflict");
    for path in ["users", "roles", "sessions"] {
        post(&open, path, json!({ "name": "ada" })).problem(409, "conflict");
    }
}

#[test]
fn users_see_only_themselves_and_root_cannot_lock_itself_out() {
    let server = TestServer::secure(|_, _| ());
    let (ada, root) = (user_with(&server, "ada", "app"), user_with(&server, "root", "root"));
    for (session, method, path, body, status) in [
        (&ada, "GET", "users/ada", "", 200),
        (&ada, "GET", "roles/app", "", 200),
        (&ada, "GET", "users/root", "", 403),
        (&ada, "GET", "roles/absent", "", 403),
        (&ada, "GET", "users", "", 403),
        (&ada, "POST", "users/ada/grant", r#"{"role":"root"}"#, 403),
        (&root, "DELETE", "users/root", "", 403),
        (&root, "DELETE", "roles/root", "", 403),
        (&root, "POST", "users/root/revoke", r#"{"role":"root"}"#, 403),
        (&root, "DELETE", "users/ada", "", 200),
    ] {
        let answer =
            server.conn_with(session).call(method, &format!("/v1/{path}"), "", Some(body.as_bytes()));
        assert_eq!(answer.status, status, "{method} {path}: {}", answer.text());
    }
    server.delete("/v1/users/root").ok();
}

#[test]
fn lists_come_in_pages() {
    let server = TestServer::secure(|_, _| ());
    for i in 0..101 {
        server.fake.change_users(UserChange::AddRole { name: format!("r {i:03}") });
    }
    for (after, count, next) in
        [("", 100, json!("r 099")), ("r+000", 100, Value::Null), ("r%20099", 1, Value::Null)]
    {
        let page = server.get(&format!("/v1/roles?after={after}")).ok();
        assert_eq!((page["roles"].as_array().unwrap().len(), &page["next"]), (count, &next), "{after}");
    }
}

#[test]
fn the_audit_log_has_names_but_no_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = TestServer::secure(|options, _| options.edge.audit_log = Some(path.clone()));
    let session = user_with(&server, "ada", "app");
    sign_in(&server, "ada", "wrong hörse");
    server.conn_with(&session).call("GET", "/v1/users/ada", "", None).ok();
    let read = || fs::read_to_string(&path).unwrap();
    until("all lines are written", || read().matches('\n').count() >= 5);
    let short = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        json!([line["who"], line["route"], line["names"], line["status"]])
    };
    assert_eq!(
        read().lines().map(short).collect::<Vec<_>>(),
        [
            json!(["admin", "/v1/users", ["ada"], 200]),
            json!(["admin", "/v1/roles", ["app"], 200]),
            json!(["admin", "/v1/users/{name}/grant", ["ada", "app"], 200]),
            json!([null, "/v1/sessions", ["ada"], 401]),
            json!(["user ada", "/v1/users/{name}", ["ada"], 200]),
        ]
    );
    assert!(!read().contains("hörse"));
}

#[test]
fn answers_are_as_described() {
    let calls = [
        ("POST", "/v1/users", "/v1/users", r#"{"name":"a","password":"p"}"#),
        ("POST", "/v1/roles", "/v1/roles", r#"{"name":"r"}"#),
        ("POST", "/v1/roles/r/grant", "/v1/roles/{name}/grant", r#"{"rights":"read","start":"a","end":"c"}"#),
        ("GET", "/v1/users", "/v1/users", ""),
        ("GET", "/v1/roles", "/v1/roles", ""),
        ("GET", "/v1/users/b", "/v1/users/{name}", ""),
    ];
    check_answers(&TestServer::secure(|_, _| ()), &calls);
}
