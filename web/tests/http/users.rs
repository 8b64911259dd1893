//! The sessions of users, whose permission to write does not include reading.

use vaultdb_actors::replica::Replica;
use vaultdb_kv::users::{PasswordHash, Permission, Rights, UserChange};
use vaultdb_kv::{ClusterSecrets, Session};

use crate::client::Chunks;
use crate::server::{TestServer, CLUSTER_SECRET};

/// Of a new user with these rights for the prefix "k".
fn session(server: &TestServer, name: &str, rights: Rights) -> String {
    let permission = Permission { key: "k".into(), end: "l".into(), rights };
    for change in [
        UserChange::AddUser { name: name.into(), password: Some(PasswordHash("unused".into())) },
        UserChange::AddRole { name: name.into() },
        UserChange::GrantRole { user: name.into(), role: name.into() },
        UserChange::GrantPermission { role: name.into(), permission },
    ] {
        server.fake.change_users(change);
    }
    let session = Session::of(&server.fake.tokens().users().users()[name]).unwrap();
    session.sign(ClusterSecrets::parse(CLUSTER_SECRET).unwrap().current())
}

#[test]
fn what_reveals_a_key_needs_the_permission_to_read() {
    let server = TestServer::secure(|_, _| ());
    let (blind, both) =
        (session(&server, "blind", Rights::Write), session(&server, "both", Rights::ReadWrite));
    for (method, target, head, body, only_writes) in [
        ("PUT", "/v1/kv/k", "", "v", true),
        ("POST", "/key", "", r#"{"k":"v"}"#, true),
        ("PUT", "/v1/kv/k", "If-Match: *\r\n", "v", false),
        ("GET", "/v1/kv/k", "", "", false),
        ("GET", "/v1/kv?prefix=k", "", "", false),
        ("POST", "/v1/txn", "", r#"{"if":[{"key":"k","value":"guess"}]}"#, false),
        ("DELETE", "/v1/kv/k", "If-Match: *\r\n", "", false),
        ("DELETE", "/v1/kv?prefix=k", "", "", true),
        ("POST", "/v1/undo?prefix=k&to=2", "", "", false),
        ("POST", "/v1/locks/k", "", r#"{"ttl":"30s"}"#, false),
    ] {
        let status =
            |session| server.conn_with(session).call(method, target, head, Some(body.as_bytes())).status;
        let expected = (if only_writes { 200 } else { 403 }, 200);
        assert_eq!((status(&blind), status(&both)), expected, "{method} {target} {head}");
    }
}

#[test]
fn only_those_who_may_write_all_keys_of_a_lease_use_it() {
    let server = TestServer::secure(|_, _| ());
    let [ada, bob, eve] = [("ada", Rights::ReadWrite), ("bob", Rights::Write), ("eve", Rights::Read)]
        .map(|(name, rights)| session(&server, name, rights));
    let permission = Permission { key: "x".into(), end: "y".into(), rights: Rights::ReadWrite };
    server.fake.change_users(UserChange::GrantPermission { role: "eve".into(), permission });
    let call = |session, method, target: &str, body: &str| {
        server.conn_with(session).call(method, target, "", Some(body.as_bytes()))
    };
    let lease = call(&ada, "PUT", "/v1/kv/k?ttl=1m", "v").json()["lease"].as_str().unwrap().to_owned();
    for (session, key, status) in [(&eve, "x", 403), (&bob, "k2", 200)] {
        let txn = format!(r#"{{"then":[{{"set":{{"key":"{key}","value":"v","lease":"{lease}"}}}}]}}"#);
        assert_eq!(call(session, "PUT", &format!("/v1/kv/{key}?lease={lease}"), "v").status, status);
        assert_eq!(call(session, "POST", "/v1/txn", &txn).status, status);
        assert_eq!(call(session, "POST", &format!("/v1/leases/{lease}/keepalive"), "").status, status);
    }
    assert_eq!(call(&eve, "POST", "/v1/locks/x", &format!(r#"{{"lease":"{lease}"}}"#)).status, 403);
    assert_eq!(call(&bob, "DELETE", &format!("/v1/leases/{lease}"), "").status, 200);
}

#[test]
fn a_watch_ends_only_with_a_permission_that_it_needs() {
    let server = TestServer::secure(|_, _| ());
    let session = session(&server, "ada", Rights::Read);
    let permission = Permission { key: "x".into(), end: "y".into(), rights: Rights::Read };
    server.fake.change_users(UserChange::GrantPermission { role: "ada".into(), permission });
    let mut watch = Chunks::get(server.conn_with(&session), "/v1/watch?prefix=k", "");
    for (key, end, is_sent) in [("x", "y", true), ("k", "l", false)] {
        server.fake.change_users(UserChange::RevokePermission {
            role: "ada".into(),
            key: key.into(),
            end: end.into(),
        });
        server.put(&format!("/v1/kv/k-after-{key}"), "v").ok();
        let mut chunks = std::iter::from_fn(|| watch.next().ok()?);
        assert_eq!(
            chunks.any(|chunk| String::from_utf8_lossy(&chunk).contains(&format!("k-after-{key}"))),
            is_sent
        );
    }
}
