//! Users, roles and passwords. tests/etcd/test_users.py compares their answers with those of etcd.

use futures::future::{join_all, select_all};
use serde_json::{json, Value};
use tonic::Code;
use vaultdb_etcd::proto::etcdserverpb::AuthenticateRequest;
use vaultdb_kv::users::{Permission, Rights, UserChange, UserOutcome, ROLE_BYTES_MAX};

use crate::access::{error_if_allowed, errors, grants, requests, DENIED, INVALID, WRONG_PASSWORD};
use crate::client::{Client, A, B};
use crate::server::{run, until, Server};

const PASSWORD: &str = "correct horse";
const ACCESS_CHANGED: &str =
    "vaultdb: the password or the permissions of the user have changed: sign in and watch again";

pub async fn admin(server: &Server) -> Client {
    Client::connect(server).await.with("token", &server.token("admin", grants("admin")))
}

/// The error; empty after a success.
async fn manage(admin: &Client, path: &str, request: Value) -> String {
    admin.gateway(&format!("auth/{path}"), &request).await["error"].as_str().unwrap_or_default().into()
}

async fn sign_in(client: &Client, name: &str, password: &str) -> Result<String, String> {
    let answer = client.gateway("auth/authenticate", &json!({ "name": name, "password": password })).await;
    answer["token"].as_str().map(Into::into).ok_or_else(|| answer["error"].as_str().unwrap().into())
}

pub fn grant(server: &Server, role: &str, rights: Rights, key: &str, end: &str) {
    let permission = Permission { key: key.into(), end: end.into(), rights };
    let change = UserChange::GrantPermission { role: role.into(), permission };
    assert_eq!(server.fake.change_users(change), UserOutcome::Done);
}

/// Adds a user with a role of the same name, which has these rights for the prefix "a". Returns its session.
pub async fn user(server: &Server, admin: &Client, name: &str, rights: Option<Rights>) -> String {
    assert_eq!(manage(admin, "user/add", json!({ "name": name, "password": PASSWORD })).await, "");
    server.fake.change_users(UserChange::AddRole { name: name.into() });
    server.fake.change_users(UserChange::GrantRole { user: name.into(), role: name.into() });
    if let Some(rights) = rights {
        // Only both together cover the prefix.
        grant(server, name, rights, "a", "a/0");
        grant(server, name, rights, "a/0", "b");
    }
    sign_in(admin, name, PASSWORD).await.unwrap()
}

#[test]
fn every_method_needs_its_permission() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let (client, admin) = (Client::connect(server).await, admin(server).await);
            let users = [
                ("nothing", None),
                ("read", Some(Rights::Read)),
                ("write", Some(Rights::ReadWrite)),
                ("blind", Some(Rights::Write)),
                ("root", None),
            ];
            for (name, rights) in users {
                let session = user(server, &admin, name, rights).await;
                for (method, path, request, allowed) in requests() {
                    let is_allowed = match (name, method) {
                        ("root", _) | ("read" | "blind", "Lease/LeaseGrant") => true,
                        // The lease is that of the user "write" by now, and "blind" may write its key.
                        ("blind", "Lease/LeaseKeepAlive" | "Lease/LeaseTimeToLive" | "Lease/LeaseRevoke") => {
                            true
                        }
                        ("blind", "KV/Put" | "KV/DeleteRange" | "KV/Txn" | "Lock/Unlock") => {
                            allowed == "write" && request["prev_kv"].is_null()
                        }
                        ("blind", _) => allowed.contains("nothing"),
                        _ => allowed.contains(name),
                    };
                    let expected = if is_allowed { error_if_allowed(method) } else { DENIED };
                    // Each would wait until all nodes know of it.
                    if name == "root" && expected.ends_with("name not found") {
                        continue;
                    }
                    for error in errors(server, &client, &session, (method, path, &request)).await {
                        assert_eq!(error, expected, "{name}: {method} {request}");
                    }
                }
            }
        },
    );
}

#[test]
fn a_writer_gets_no_earlier_values() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let session = user(server, &admin(server).await, "blind", Some(Rights::Write)).await;
            let client = Client::connect(server).await.with("token", &session);
            for (prev_kv, expected) in [(false, ""), (true, DENIED)] {
                let request = json!({ "key": A, "prev_kv": prev_kv });
                assert_eq!(client.error("KV/DeleteRange", &request).await, expected);
                for operation in ["request_put", "request_delete_range"] {
                    let nested =
                        json!({ "failure": [{ "request_txn": { "success": [{ operation: request }] } }] });
                    assert_eq!(client.error("KV/Txn", &nested).await, expected, "{operation}");
                }
            }
        },
    );
}

#[test]
fn a_new_password_or_a_deletion_ends_sessions_and_streams() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let admin = admin(server).await;
            for (name, path) in [("ada", "user/changepw"), ("bob", "user/delete")] {
                let client = Client::connect(server).await;
                let signed_in = client.with("token", &user(server, &admin, name, Some(Rights::Read)).await);
                let mut stream = signed_in.watch().await.unwrap();
                stream.create(json!({ "key": A })).await;
                let same = json!({ "name": name, "password": PASSWORD });
                assert_eq!(manage(&admin, path, same.clone()).await, "");
                // Neither the same name nor the same password revives a session.
                manage(&admin, "user/add", same).await;
                server.set(&["a"], 1);
                assert_eq!(signed_in.error("Maintenance/Status", &json!({})).await, INVALID);
                assert_eq!(stream.error().await, ACCESS_CHANGED);
                let again = client.with("token", &sign_in(&client, name, PASSWORD).await.unwrap());
                assert_eq!(again.error("Maintenance/Status", &json!({})).await, "");
            }
        },
    );
}

#[test]
fn changed_roles_hold_for_existing_sessions_and_streams() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let session = user(server, &admin(server).await, "ada", Some(Rights::Read)).await;
            let (client, b) = (Client::connect(server).await.with("token", &session), json!({ "key": B }));
            let mut stream = client.watch().await.unwrap();
            stream.create(json!({ "key": A })).await;
            assert_eq!(client.error("KV/Range", &b).await, DENIED);
            grant(server, "ada", Rights::Read, "b", "");
            assert_eq!(client.error("KV/Range", &b).await, "");
            stream.create(b.clone()).await;
            server.fake.change_users(UserChange::RevokePermission {
                role: "ada".into(),
                key: "b".into(),
                end: vec![],
            });
            server.set(&["b"], 1);
            assert_eq!(stream.error().await, ACCESS_CHANGED);
            assert_eq!(client.error("KV/Range", &b).await, DENIED);
            assert_eq!(client.error("KV/Range", &json!({ "key": A })).await, "");
        },
    );
}

#[test]
fn streams_outlive_the_loss_of_permissions_that_they_do_not_need() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let session = user(server, &admin(server).await, "ada", Some(Rights::Read)).await;
            let client = Client::connect(server).await.with("token", &session);
            let revoke = |key: &str, end: &str| {
                let change =
                    UserChange::RevokePermission { role: "ada".into(), key: key.into(), end: end.into() };
                assert_eq!(server.fake.change_users(change), UserOutcome::Done);
            };
            grant(server, "ada", Rights::Read, "b", "");
            let mut stream = client.watch().await.unwrap();
            let ended = stream.create(json!({ "key": B })).await;
            stream.create(json!({ "key": A })).await;
            assert!(stream.ask(json!({ "cancel_request": { "watch_id": ended } })).await.canceled);
            for (key, end) in [("b", ""), ("a/0", "b")] {
                revoke(key, end);
                server.set(&["a"], 1);
                assert_eq!(stream.next().await.events.len(), 1, "{key}");
            }
            revoke("a", "a/0");
            server.set(&["a"], 1);
            assert_eq!(stream.error().await, ACCESS_CHANGED);
        },
    );
}

/// After a restart, the Go client signs in for all its streams at once. It gives them up after any error of etcd.
#[test]
fn a_sign_in_that_may_succeed_later_is_one_that_clients_repeat() {
    run(
        |plan| plan.secure = true,
        async |server| {
            user(server, &admin(server).await, "ada", None).await;
            let client = Client::connect(server).await;
            server.fake.set(|behavior| behavior.reads_hang = true);
            let request = AuthenticateRequest { name: "ada".into(), password: PASSWORD.into() };
            let sign_ins =
                (0..17).map(|_| Box::pin(client.unary::<()>("Auth/Authenticate", request.clone())));
            let refusal = select_all(sign_ins).await.0.unwrap_err();
            let expected = (Code::Unavailable, "vaultdb: cannot sign in now: etcdserver: too many requests");
            assert_eq!((refusal.code(), refusal.message()), expected);
        },
    );
}

#[test]
fn wrong_passwords_are_limited_and_tell_no_names() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let (client, admin) = (Client::connect(server).await, admin(server).await);
            user(server, &admin, "ada", None).await;
            let without = json!({ "name": "bob", "password": PASSWORD, "options": { "no_password": true } });
            assert_eq!(manage(&admin, "user/add", without).await, "");
            for (name, password) in
                [("ada", "wrong"), ("ada", ""), ("bob", PASSWORD), ("bob", ""), ("eve", PASSWORD)]
            {
                assert_eq!(sign_in(&client, name, password).await, Err(WRONG_PASSWORD.into()), "{name}");
            }
            let token = server.token("app", grants("read"));
            let too_many = Err("etcdserver: too many requests".into());
            let mut guess = 0;
            while sign_in(&client, "app", &guess.to_string()).await != too_many {
                guess += 1;
            }
            for _ in 0..100 {
                assert_eq!(sign_in(&client, "ada", "wrong").await, Err(WRONG_PASSWORD.into()));
            }
            let others = join_all([sign_in(&client, "ada", PASSWORD), sign_in(&client, "app", &token)]).await;
            assert!(others.iter().all(Result::is_ok), "{others:?}");
        },
    );
}

#[test]
fn bad_input_names_its_fix_and_the_audit_log_has_no_passwords() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let admin = admin(server).await;
            let session = user(server, &admin, "ada", None).await;
            admin.with("token", &session).error("KV/Put", &json!({ "key": A })).await;
            for (request, fix) in [
                (json!({ "name": "admin" }), "revoke the token"),
                (json!({ "name": "two\nlines" }), "without control characters"),
                (json!({ "name": "bob", "password": "p".repeat(73) }), "the limit is 72"),
                (json!({ "name": "bob", "hashedPassword": "$2a$31$" }), "send the password"),
            ] {
                assert!(manage(&admin, "user/add", request).await.ends_with(fix), "{fix}");
            }
            // Base64 of a range that takes all the bytes of a role.
            let [key, end] = ["YWFh", "YmJi"].map(|letters| letters.repeat(ROLE_BYTES_MAX / 2 / 3));
            let largest = json!({ "name": "ada", "perm": { "key": key, "range_end": end } });
            assert_eq!(manage(&admin, "role/grant", largest).await, "");
            let more = json!({ "name": "ada", "perm": { "key": "YWFhYWFh" } });
            assert!(manage(&admin, "role/grant", more).await.ends_with("use a second role"));
            until(|| server.audit_log().matches("RoleGrantPermission").count() == 2).await;
            let log = server.audit_log();
            let lines = log.lines().take(2).map(|line| serde_json::from_str::<Value>(line).unwrap());
            let lines: Value =
                lines.map(|line| json!([line["who"], line["names"], line["status"]])).collect();
            assert_eq!(lines, json!([["token admin", ["ada"], 200], ["user ada", ["a"], 403]]));
            assert!(!log.contains(PASSWORD) && !log.contains(&session));
        },
    );
}

#[test]
fn a_cluster_without_security_claims_no_protection() {
    run(
        |_| (),
        async |server| {
            let (client, root) =
                (Client::connect(server).await, json!({ "name": "root", "password": PASSWORD }));
            for path in ["user/add", "role/add", "enable"] {
                assert!(manage(&client, path, root.clone()).await.contains("has no security"), "{path}");
            }
            for path in ["user/list", "role/list", "disable"] {
                assert_eq!(manage(&client, path, json!({})).await, "", "{path}");
            }
            assert_eq!(client.gateway("auth/status", &json!({})).await["enabled"], Value::Null);
            assert_eq!(server.fake.commands_sent(), 0);
        },
    );
}
