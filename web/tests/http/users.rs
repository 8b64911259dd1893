//! The sessions of users, whose permission to write does not include reading.

use vaultdb_actors::replica::Replica;
use vaultdb_kv::users::{PasswordHash, Permission, Rights, UserChange};
use vaultdb_kv::{ClusterSecrets, Session};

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
