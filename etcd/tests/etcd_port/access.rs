//! Tokens, grants, browsers and the audit log.

use std::collections::BTreeSet;
use std::fs;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::{FutureExt, TryFutureExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::{json, Value};
use tonic::body::Body;
use vaultdb_kv::{Command, Grants, Key, LeaseChoice, LeaseId, LeaseTerms, Ttl, Write};

use crate::client::{Client, A, B, C, END};
use crate::server::{run, until, Server};

pub const DENIED: &str = "etcdserver: permission denied";
pub const INVALID: &str = "etcdserver: invalid auth token";
pub const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";
const EVERYBODY: &str = "nothing read write operator monitor";
const NO_USER: &str = "etcdserver: user name not found";
const NO_ROLE: &str = "etcdserver: role name not found";

/// The method, its path in the gateway, and its error for an empty request.
const FOR_ADMINS: [(&str, &str, &str); 16] = [
    ("Auth/AuthEnable", "auth/enable", ""),
    ("Auth/AuthDisable", "auth/disable", "vaultdb: authentication cannot be disabled in a secure cluster"),
    ("Auth/UserAdd", "auth/user/add", "etcdserver: user name is empty"),
    ("Auth/UserGet", "auth/user/get", NO_USER),
    ("Auth/UserList", "auth/user/list", ""),
    ("Auth/UserDelete", "auth/user/delete", NO_USER),
    ("Auth/UserChangePassword", "auth/user/changepw", NO_USER),
    ("Auth/UserGrantRole", "auth/user/grant", NO_USER),
    ("Auth/UserRevokeRole", "auth/user/revoke", NO_USER),
    ("Auth/RoleAdd", "auth/role/add", "etcdserver: role name is empty"),
    ("Auth/RoleGet", "auth/role/get", NO_ROLE),
    ("Auth/RoleList", "auth/role/list", ""),
    ("Auth/RoleDelete", "auth/role/delete", NO_ROLE),
    ("Auth/RoleGrantPermission", "auth/role/grant", "etcdserver: permission not given"),
    ("Auth/RoleRevokePermission", "auth/role/revoke", NO_ROLE),
    ("Following/Credentials", "", ""),
];

/// The method, its path in the gateway if it has one, a request, and the tokens that may send it besides an admin.
pub fn requests() -> Vec<(&'static str, &'static str, Value, &'static str)> {
    let (key, prefix, beyond) =
        (json!({ "key": A }), json!({ "key": A, "range_end": B }), json!({ "key": A, "range_end": C }));
    let nested = json!({ "request_txn": { "failure": [{ "request_range": beyond }] } });
    let (lease, lock, leader) =
        (json!({ "ID": 1 }), json!({ "name": A, "lease": 1 }), json!({ "leader": { "key": A, "rev": 1 } }));
    vec![
        ("KV/Range", "kv/range", prefix.clone(), "read write"),
        ("KV/Range", "kv/range", beyond.clone(), ""),
        ("KV/Range", "kv/range", json!({ "key": A, "range_end": END, "count_only": true }), ""),
        ("KV/RangeStream", "", prefix.clone(), "read write"),
        ("KV/RangeStream", "", beyond.clone(), ""),
        ("KV/Put", "kv/put", key.clone(), "write"),
        ("KV/Put", "kv/put", json!({ "key": B }), ""),
        ("KV/Put", "kv/put", json!({ "key": A, "prev_kv": true }), "write"),
        ("KV/DeleteRange", "kv/deleterange", prefix.clone(), "write"),
        ("KV/DeleteRange", "kv/deleterange", beyond.clone(), ""),
        ("KV/Txn", "kv/txn", json!({ "compare": [key] }), "read write"),
        ("KV/Txn", "kv/txn", json!({ "failure": [{ "request_put": key }] }), "write"),
        ("KV/Txn", "kv/txn", json!({ "failure": [nested] }), ""),
        ("KV/Compact", "kv/compaction", json!({}), "operator"),
        ("Watch/Watch", "watch", json!({ "create_request": prefix }), "read write"),
        ("Watch/Watch", "watch", json!({ "create_request": beyond }), ""),
        ("Lease/LeaseGrant", "lease/grant", json!({}), "write"),
        ("Lease/LeaseKeepAlive", "lease/keepalive", lease.clone(), "write"),
        ("Lease/LeaseTimeToLive", "lease/timetolive", lease.clone(), "write operator"),
        ("Lease/LeaseRevoke", "kv/lease/revoke", lease, "write"),
        ("Lease/LeaseLeases", "lease/leases", json!({}), "operator"),
        ("Lock/Lock", "lock/lock", lock.clone(), "write"),
        ("Lock/Unlock", "lock/unlock", key, "write"),
        ("Election/Campaign", "election/campaign", lock.clone(), "write"),
        ("Election/Leader", "election/leader", lock.clone(), "read write"),
        ("Election/Observe", "election/observe", lock, "read write"),
        ("Election/Proclaim", "election/proclaim", leader.clone(), "write"),
        ("Election/Resign", "election/resign", leader, "write"),
        ("Cluster/MemberAdd", "cluster/member/add", json!({}), "operator"),
        ("Cluster/MemberUpdate", "cluster/member/update", json!({}), "operator"),
        ("Cluster/MemberRemove", "cluster/member/remove", json!({}), "operator"),
        ("Cluster/MemberPromote", "cluster/member/promote", json!({}), "operator"),
        ("Maintenance/MoveLeader", "maintenance/transfer-leadership", json!({}), "operator"),
        ("Maintenance/Defragment", "maintenance/defragment", json!({}), "operator"),
        ("Maintenance/Hash", "maintenance/hash", json!({}), "operator"),
        ("Maintenance/HashKV", "maintenance/hashkv", json!({}), "operator"),
        ("Maintenance/Snapshot", "maintenance/snapshot", json!({}), "operator"),
        ("Cluster/MemberList", "cluster/member/list", json!({}), EVERYBODY),
        ("Maintenance/Status", "maintenance/status", json!({}), EVERYBODY),
        ("Maintenance/Alarm", "maintenance/alarm", json!({}), EVERYBODY),
        ("Auth/AuthStatus", "auth/status", json!({}), EVERYBODY),
    ]
    .into_iter()
    .chain(FOR_ADMINS.map(|(method, path, _)| (method, path, json!({}), "")))
    .collect()
}

/// The error of a request in [`requests`] that is allowed; empty if it has none.
pub fn error_if_allowed(method: &str) -> &'static str {
    match method {
        "KV/Compact" => "etcdserver: mvcc: required revision has been compacted",
        "Election/Proclaim" => "election: not leader",
        "Cluster/MemberAdd" | "Cluster/MemberUpdate" => {
            "vaultdb: nodes join with -join, and announce their own addresses"
        }
        "Cluster/MemberPromote" => "etcdserver: can only promote a learner member",
        _ => FOR_ADMINS.iter().find(|(name, ..)| *name == method).map_or("", |(.., error)| error),
    }
}

pub fn grants(name: &str) -> Grants {
    let prefixes = |kind| if name == kind { vec!["a".to_owned()] } else { Vec::new() };
    Grants {
        read: prefixes("read"),
        write: prefixes("write"),
        monitor: name == "monitor",
        operator: name == "operator",
        admin: name == "admin",
        join: false,
    }
}

/// The token "write" holds the lock "a" with its lease 1.
pub fn hold_lock(server: &Server) {
    let id = LeaseId::new(1).unwrap();
    server.fake.commit(Command::RevokeLease { id });
    let lease = LeaseChoice::New(LeaseTerms { id, ttl: Ttl::MIN, owner: Some("write".into()) });
    server.fake.commit(Command::from(Write::SetLeased {
        pairs: vec![(Key::new("a/1").unwrap(), "".into())],
        lease,
    }));
}

/// Of a request in [`requests`], with gRPC and through the gateway. Empty after a success.
pub async fn errors(
    server: &Server,
    client: &Client,
    token: &str,
    (method, path, request): (&str, &str, &Value),
) -> Vec<String> {
    hold_lock(server);
    let mut errors = vec![client.with("token", token).error(method, request).await];
    if !path.is_empty() {
        hold_lock(server);
        let json = client.with("authorization", token).gateway(path, request).await;
        errors.push(
            json["error"].as_str().or(json["result"]["cancel_reason"].as_str()).unwrap_or_default().into(),
        );
    }
    errors
        .iter()
        .map(|error| error.trim_start_matches("rpc error: code = PermissionDenied desc = ").into())
        .collect()
}

#[test]
fn the_table_has_every_method() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/proto")).unwrap();
    let text: String = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    let declared: BTreeSet<_> =
        text.lines().filter_map(|line| line.strip_prefix("  rpc ")?.split('(').next()).collect();
    let tested = requests().into_iter().filter_map(|(method, ..)| method.split('/').nth(1));
    assert_eq!(declared, tested.chain(["Authenticate"]).collect());
}

#[test]
fn every_method_needs_its_grant() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let client = Client::connect(server).await;
            for name in EVERYBODY.split(' ').chain(["admin", "", "unknown"]) {
                let token = if matches!(name, "" | "unknown") {
                    name.into()
                } else {
                    server.token(name, grants(name))
                };
                for (method, path, request, allowed) in requests() {
                    let expected = match name {
                        "" => "etcdserver: user name is empty",
                        "unknown" => INVALID,
                        _ if name != "admin" && !allowed.contains(name) => DENIED,
                        _ => error_if_allowed(method),
                    };
                    let sent = server.fake.commands_sent();
                    for error in errors(server, &client, &token, (method, path, &request)).await {
                        assert_eq!(error, expected, "{name}: {method} {request}");
                    }
                    if expected == DENIED {
                        // The right to a lease depends on its keys, so it is decided when the command is applied.
                        let names_lease =
                            method.starts_with("Lease/") || request.to_string().contains("lease");
                        assert!(
                            names_lease || server.fake.commands_sent() == sent,
                            "{name}: {method} {request}"
                        );
                    }
                }
            }
        },
    );
}

#[test]
fn users_are_tokens_and_the_audit_log_has_no_secrets() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let (client, token) = (Client::connect(server).await, server.token("app", grants("write")));
            for (name, password) in [("app", ""), ("root", &token), (&token, "app")] {
                let request = json!({ "name": name, "password": password });
                assert_eq!(client.error("Auth/Authenticate", &request).await, WRONG_PASSWORD);
            }
            let answer =
                client.gateway("auth/authenticate", &json!({ "name": "app", "password": token })).await;
            let client = client.with("token", answer["token"].as_str().unwrap());
            client.error("KV/Range", &json!({ "key": A })).await;
            client.error("KV/Put", &json!({ "key": A })).await;
            client.error("Watch/Watch", &json!({ "create_request": { "key": B } })).await;
            until(|| server.audit_log().matches('\n').count() >= 5).await;
            let log = server.audit_log();
            let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            let lines: Value =
                lines.map(|line| json!([line["who"], line["names"], line["status"]])).collect();
            let expected = json!([
                [null, ["app"], 401],
                ["token app", ["root"], 401],
                [null, ["vdb…"], 401],
                ["token app", ["a"], 200],
                ["token app", ["b"], 403]
            ]);
            assert_eq!(lines, expected);
            assert!(!log.contains(&token));
        },
    );
}

#[test]
fn a_revocation_ends_watches() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let client = Client::connect(server).await.with("token", &server.token("app", grants("read")));
            let mut stream = client.watch().await.unwrap();
            stream.create(json!({ "key": A })).await;
            let mut idle = client.watch().await.unwrap();
            server.fake.commit(Command::RevokeToken { name: "app".into() });
            server.set(&["a"], 1);
            assert_eq!(client.error("KV/Range", &json!({ "key": A })).await, INVALID);
            assert_eq!([stream.error().await, idle.error().await], [INVALID; 2]);
        },
    );
}

#[test]
fn a_revocation_ends_requests_that_hold_back_their_body() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let client = Client::connect(server).await.with("token", &server.token("app", grants("read")));
            let (sender, body) = oneshot::channel();
            let body = Body::new(StreamBody::new(body.map_ok(Frame::data).into_stream()));
            let (answer, ()) = tokio::join!(client.post("/v3/kv/range", body), async {
                until(|| server.edge.admission.waiting_requests() == 1).await;
                server.fake.commit(Command::RevokeToken { name: "app".into() });
                sender.send(Bytes::from(json!({ "key": A, "serializable": true }).to_string())).unwrap();
            });
            assert_eq!(answer.status(), 401);
        },
    );
}

#[test]
fn an_unconfirmed_token_allows_only_stale_reads() {
    run(
        |plan| (plan.secure, plan.options.port.request_timeout) = (true, std::time::Duration::from_secs(2)),
        async |server| {
            let client = Client::connect(server).await.with("token", &server.token("app", grants("write")));
            server.fake.set(|behavior| behavior.reads_hang = true);
            let key = json!({ "key": A, "serializable": true });
            assert_eq!(client.error("KV/Range", &key).await, "");
            for method in ["KV/Put", "KV/DeleteRange"] {
                assert_eq!(client.error(method, &key).await, "etcdserver: no leader");
            }
            assert_eq!(server.fake.commands_sent(), 0);
        },
    );
}

#[test]
fn each_token_has_a_rate_limit() {
    run(
        |plan| (plan.secure, plan.rate_limit) = (true, Some(1)),
        async |server| {
            let client = Client::connect(server).await;
            let [busy, other] =
                ["busy", "other"].map(|name| client.with("token", &server.token(name, grants("read"))));
            while busy.error("KV/Range", &json!({ "key": A })).await != "etcdserver: too many requests" {}
            assert_eq!(other.error("KV/Range", &json!({ "key": A })).await, "");
        },
    );
}

#[test]
fn other_web_sites_are_refused() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            let (page, mut rebound) = (client.with("origin", "http://evil.example"), client.clone());
            rebound.host = "evil.example";
            for (method, path, request, _) in requests() {
                assert!(page.error(method, &request).await.contains("other sites"), "{method}");
                assert_eq!(page.gateway(path, &request).await["code"], 7, "{path}");
                assert_eq!(rebound.gateway(path, &request).await["code"], 7, "{path}");
            }
            assert_eq!(server.fake.commands_sent(), 0);
            assert_eq!(rebound.error("KV/Put", &json!({ "key": A })).await, "", "gRPC clients send any host");
        },
    );
}
