//! Signing in with a client certificate.

use std::fs;

use serde_json::{json, Value};
use tempfile::NamedTempFile;
use vaultdb_edge::CertificateRules;
use vaultdb_kit::client_certificates::{add_user, delete_user, ClientCa, Identity};
use vaultdb_kv::ClientCertGrants;

use crate::access::{grants, Operation, KNOWN};
use crate::client::{Answer, Chunks, Conn, Credentials};
use crate::server::{until, ServerOptions, TestServer};

fn start(grants_all: bool, change: impl FnOnce(&mut ServerOptions)) -> (TestServer, ClientCa) {
    let authority = ClientCa::default();
    let grants = if grants_all { ClientCertGrants::All } else { ClientCertGrants::User };
    let server = TestServer::secure(|options, _| {
        options.edge.certificates = Some(CertificateRules::optional(authority.trust.clone(), grants));
        change(options);
    });
    server.put(&format!("/v1/kv/{KNOWN}"), "the value").ok();
    add_user(&server.fake, "app", "node", "nodf");
    (server, authority)
}

fn credentials(server: &TestServer, identity: &Identity, token: &str) -> Option<Credentials> {
    Some(Credentials { tls: identity.shown_by(&server.credentials.as_ref()?.tls), token: token.into() })
}

fn connect(server: &TestServer, identity: &Identity) -> Conn {
    Conn::open(server.addr, credentials(server, identity, ""))
}

fn read(conn: &mut Conn) -> Answer {
    conn.call("GET", &format!("/v1/kv/{KNOWN}"), "", None)
}

fn assert_refused(answer: &Answer, words: &str) {
    let problem = answer.problem(401, "unauthenticated");
    assert!(problem["detail"].as_str().unwrap().contains(words), "{words}: {problem}");
}

fn issue(server: &TestServer, name: &str) -> Identity {
    let body = json!({ "name": name, "read": [KNOWN], "certificate": true });
    let created = server.post("/v1/tokens", body.to_string()).ok();
    let part = |name: &str| created["certificate"][name].as_str().unwrap().to_owned();
    assert_eq!(part("ca"), "the authority");
    Identity { cert: part("cert"), key: part("key") }
}

/// All connections of one certificate share their sessions, so this also shows that a resumption proves nothing.
#[test]
fn no_route_takes_a_certificate_that_stands_for_nobody() {
    for grants_all in [false, true] {
        let (server, authority) = start(grants_all, |_| ());
        add_user(&server.fake, "deleted", "node", "nodf");
        delete_user(&server.fake, "deleted");
        let mut refused = authority.unusable("app");
        refused.push((issue(&server, "revoked"), "was revoked"));
        server.delete("/v1/tokens/revoked").ok();
        if !grants_all {
            refused.extend(
                ["unknown", "deleted"].map(|name| (authority.issue(name), "--client-cert-grants all")),
            );
            refused.push((authority.issue(""), "no common name"));
        }
        let none = server.credentials.clone().map(|admin| Credentials { token: String::new(), ..admin });
        let clients = refused.iter().map(|(identity, words)| (credentials(&server, identity, ""), *words));
        let (operations, sent) = (Operation::all(&server), server.fake.commands_sent());
        for (client, words) in clients.chain([(none, "needs a token")]) {
            for operation in &operations {
                let answer = operation.send(Conn::open(server.addr, client.clone()), KNOWN);
                assert_eq!(
                    answer.status == 401,
                    operation.grants.is_some(),
                    "{words}: {operation:?}: {answer:?}"
                );
                if answer.status == 401 && operation.method != "HEAD" {
                    assert_refused(&answer, words);
                }
            }
        }
        assert_eq!(server.fake.commands_sent(), sent);
    }
}

#[test]
fn each_route_needs_the_grant_of_the_certificate() {
    for (name, grants_all) in [("other", false), ("app", false), ("other", true), ("unknown", true)] {
        let (server, authority) = start(grants_all, |_| ());
        add_user(&server.fake, "other", "other", "othes");
        let client = credentials(&server, &authority.issue_through_intermediate(name), "");
        for operation in Operation::all(&server) {
            let is_allowed = match &*operation.path {
                "/v1/leases" => grants_all || operation.method == "POST",
                "/v1/compact" => grants_all,
                _ => operation.allows(if grants_all || name == "app" { "write" } else { "none" }),
            };
            let answer = operation.send(Conn::open(server.addr, client.clone()), KNOWN);
            assert_ne!(answer.status, 401);
            assert_eq!(answer.status != 403, is_allowed, "{name}, {grants_all}: {operation:?}: {answer:?}");
        }
    }
}

#[test]
fn a_token_wins_over_any_certificate() {
    let (server, authority) = start(true, |_| ());
    let [reader, other] = [KNOWN, "other"].map(|name| server.token(name, grants("read", name), None));
    let with = |identity: &Identity, token| {
        read(&mut Conn::open(server.addr, credentials(&server, identity, token)))
    };
    for (identity, words) in authority.unusable("app") {
        assert_eq!(with(&identity, &reader).status, 200, "{words}");
    }
    with(&authority.issue("app"), &other).problem(403, "forbidden");
    assert_refused(&with(&authority.issue("app"), "vdb_unknown"), "the token is not valid");
}

#[test]
fn open_connections_and_streams_lose_their_access() {
    let (server, authority) = start(false, |_| ());
    add_user(&server.fake, "second", "node", "nodf");
    let identities = [issue(&server, "issued"), authority.issue("app"), authority.issue("second")];
    let ends: [(&dyn Fn(), _); 3] = [
        (&|| drop(server.delete("/v1/tokens/issued").ok()), "was revoked"),
        (&|| delete_user(&server.fake, "app"), "who is not a user"),
        (&|| authority.replace_by(&ClientCa::default()), "--tls-client-ca"),
    ];
    let mut streams = Vec::new();
    for (identity, (end, words)) in identities.iter().zip(ends) {
        let (mut conn, target) = (connect(&server, identity), format!("/v1/watch?key={KNOWN}"));
        streams.push(Chunks::get(connect(&server, identity), &target, "Accept: text/event-stream\r\n"));
        assert_eq!(read(&mut conn).text(), "the value");
        end();
        assert_refused(&read(&mut conn), words);
        assert!(conn.is_closed(), "so that the client can show another certificate");
    }
    for stream in &mut streams {
        until("the stream is cut off", || stream.next().is_err());
    }
}

/// Not even with `all`.
#[test]
fn an_issued_certificate_has_only_the_grants_of_its_own_token() {
    let (server, _) = start(true, |_| ());
    let first = issue(&server, "ci");
    connect(&server, &first).call("GET", "/v1/kv/other", "", None).problem(403, "forbidden");
    server.delete("/v1/tokens/ci").ok();
    let second = issue(&server, "ci");
    assert_refused(&read(&mut connect(&server, &first)), "was revoked");
    assert_eq!(read(&mut connect(&server, &second)).status, 200);
}

#[test]
fn other_sites_cannot_use_the_certificate_of_a_browser() {
    let (server, authority) = start(true, |_| ());
    let identity = authority.issue("app");
    for (head, status) in [
        ("Sec-Fetch-Site: none\r\n", 200),
        ("Sec-Fetch-Site: same-origin\r\n", 200),
        ("Sec-Fetch-Site: same-site\r\nSec-Fetch-Dest: document\r\n", 401),
        ("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document\r\n", 401),
        ("Origin: https://localhost\r\n", 401),
        ("Origin: https://other.example\r\n", 403),
    ] {
        let mut conn = connect(&server, &identity);
        assert_eq!(conn.call("GET", &format!("/v1/kv/{KNOWN}"), head, None).status, status, "{head}");
    }
}

#[test]
fn the_audit_log_names_certificates() {
    let file = NamedTempFile::new().unwrap();
    let (server, authority) = start(false, |options| options.edge.audit_log = Some(file.path().into()));
    for identity in
        [issue(&server, "ci"), authority.issue("app"), authority.issue("x"), ClientCa::default().issue("y")]
    {
        connect(&server, &identity).call("GET", "/v1/tokens", "", None);
    }
    let log = || fs::read_to_string(&file).unwrap();
    until("all lines are written", || log().matches('\n').count() == 5);
    let who: Value =
        log().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["who"].take()).collect();
    assert_eq!(
        who,
        json!(["admin", "certificate of token ci", "certificate of user app", "certificate x", null])
    );
}
