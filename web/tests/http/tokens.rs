//! The routes for access tokens, and what their limits do.

use serde_json::json;
use vaultdb_kv::{unix_ms, ClusterSecrets, JoinToken};

use crate::client::Answer;
use crate::server::{until, TestServer, CLUSTER_SECRET};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn status(server: &TestServer, token: &str, method: &str, target: &str) -> u16 {
    server.conn_with(token).call(method, target, "", None).status
}

/// A token works from its creation until it is revoked, and only its creator learns its secret.
#[test]
fn tokens_are_created_and_revoked() {
    let server = TestServer::secure(|_, _| ());
    server.put("/v1/kv/app/a", "1").ok();
    let created = server.post("/v1/tokens", r#"{"name":"app","read":["app/"]}"#).ok();
    assert_eq!((&created["name"], &created["expires_ms"]), (&json!("app"), &json!(null)), "{created}");
    assert!(created.get("join_token").is_none(), "{created}");
    let token = created["token"].as_str().unwrap();
    assert!(token.starts_with("vdb_"), "{created}");
    assert_eq!(status(&server, token, "GET", "/v1/kv/app/a"), 200);
    assert_eq!(status(&server, token, "GET", "/v1/kv/b"), 403);

    let listed = server.get("/v1/tokens").ok();
    let app = json!({"name": "app", "read": ["app/"], "write": [], "operator": false, "admin": false,
        "join": false, "expires_ms": null});
    assert_eq!(listed["tokens"], json!([app]));
    server.post("/v1/tokens", r#"{"name":"app"}"#).problem(409, "conflict");
    assert_eq!(server.delete("/v1/tokens/app").ok()["revoked"], true);
    assert_eq!(status(&server, token, "GET", "/v1/kv/app/a"), 401);
    server.delete("/v1/tokens/app").problem(404, "token_not_found");
    let by_secret = server.delete(&format!("/v1/tokens/{token}")).problem(404, "token_not_found");
    assert!(!by_secret["detail"].as_str().unwrap().contains(token), "{by_secret}");
    server.get("/status").ok();
}

#[test]
fn all_keys_and_a_star_are_granted_by_their_words() {
    let server = TestServer::secure(|_, _| ());
    for key in ["a", "b*"] {
        server.put(&format!("/v1/kv/{key}"), "1").ok();
    }
    for (body, expected) in [
        (r#"{"name":"reader","read_all":true}"#, [200, 200, 403]),
        (r#"{"name":"star","read":["b*"],"literal":true}"#, [403, 200, 403]),
        (r#"{"name":"writer","write_all":true}"#, [200, 200, 200]),
    ] {
        let created = server.post("/v1/tokens", body).ok();
        let token = created["token"].as_str().unwrap();
        let requests = [("GET", "/v1/kv/a"), ("GET", "/v1/kv/b*"), ("DELETE", "/v1/kv/a")];
        assert_eq!(
            requests.map(|(method, target)| status(&server, token, method, target)),
            expected,
            "{body}"
        );
    }
}

/// Tokens for new nodes expire unless told otherwise. They come with what a node needs to recognise the cluster.
#[test]
fn join_tokens() {
    let server = TestServer::secure(|_, _| ());
    for (ttl, lasts_ms) in [("", DAY_MS), (r#","ttl":"2h""#, DAY_MS / 12)] {
        let body = format!(r#"{{"name":"join-{lasts_ms}","join":true{ttl}}}"#);
        let before_ms = unix_ms();
        let created = server.post("/v1/tokens", body).ok();
        let expires_ms = created["expires_ms"].as_u64().unwrap();
        assert!((before_ms..=unix_ms()).contains(&(expires_ms - lasts_ms)), "{created}");
        let join: JoinToken = created["join_token"].as_str().unwrap().parse().unwrap();
        assert_eq!(join.authority_pin, [7; 32]);
        assert_eq!(Some(&*join.token), created["token"].as_str());
        let secret = server.conn_with(&join.token).call("GET", "/v1/cluster-secret", "", None);
        assert_eq!((secret.status, &*secret.text()), (200, CLUSTER_SECRET));
    }
}

/// Nodes send credentials to every address that a member claims to have.
#[test]
fn credentials_of_nodes_do_not_reveal_the_cluster_secret() {
    let server = TestServer::secure(|_, _| ());
    let credential = ClusterSecrets::parse(CLUSTER_SECRET).unwrap().node_credential(None, unix_ms());
    let mut conn = server.conn_with(&credential);
    conn.call("GET", "/status", "", None).ok();
    conn.call("GET", "/v1/cluster-secret", "", None).problem(403, "forbidden");
}

/// The error names the field, and nothing is created.
#[test]
fn invalid_orders() {
    let server = TestServer::secure(|_, _| ());
    let many = json!({"name": "a", "read": vec!["p"; 65]}).to_string();
    for (body, code, named) in [
        ("", "invalid_json", "line 1"),
        ("{}", "invalid_json", "name"),
        (r#"{"name":"a","reads":["x"]}"#, "invalid_json", "reads"),
        (r#"{"name":"a","read":"x"}"#, "invalid_json", "string"),
        (r#"{"name":"a","read":[],"read":[]}"#, "invalid_json", "read"),
        (r#"{"name":"a/b"}"#, "invalid_parameter", "a/b"),
        (r#"{"name":"a","ttl":"1mo"}"#, "invalid_parameter", "ttl"),
        (r#"{"name":"a","ttl":"1ms"}"#, "invalid_parameter", "ttl"),
        (r#"{"name":"a","read":["a/",""]}"#, "invalid_parameter", "read_all"),
        (r#"{"name":"a","write":[""],"literal":true}"#, "invalid_parameter", "write_all"),
        (r#"{"name":"a","read":["app/*"]}"#, "invalid_parameter", "literal"),
        (r#"{"name":"a","write":["*"]}"#, "invalid_parameter", "write_all"),
        (&many, "invalid_parameter", "read"),
    ] {
        let problem = server.post("/v1/tokens", body).problem(400, code);
        assert!(problem["detail"].as_str().unwrap().contains(named), "{body}: {problem}");
        assert_eq!(problem["applied"], "no");
    }
    server.delete("/v1/tokens/a%2Fb").problem(400, "invalid_parameter");
    assert_eq!(server.get("/v1/tokens").ok()["tokens"], json!([]));
}

#[test]
fn clusters_without_security_have_no_tokens() {
    let server = TestServer::start();
    let answers: [Answer; 4] = [
        server.get("/v1/tokens"),
        server.post("/v1/tokens", r#"{"name":"a"}"#),
        server.delete("/v1/tokens/a"),
        server.get("/v1/cluster-secret"),
    ];
    for answer in answers {
        let problem = answer.problem(409, "conflict");
        assert!(problem["detail"].as_str().unwrap().contains("no security"), "{problem}");
    }
}

/// Each token has its own limit, and so have admins. Probes are free.
#[test]
fn rate_limits() {
    let server = TestServer::secure(|options, _| options.edge.rate_limit_per_token = Some(1));
    let token = server.token("app", Default::default(), None);
    for mut conn in [server.conn(), server.conn_with(&token)] {
        let refused =
            (0..).map(|_| conn.call("GET", "/status", "", None)).find(|answer| answer.status != 200);
        assert_eq!(refused.unwrap().problem(429, "rate_limited")["limit"], 1);
        for _ in 0..3 {
            assert_eq!(conn.call("GET", "/livez", "", None).status, 200);
        }
        until("it may send requests again", || conn.call("GET", "/status", "", None).status == 200);
    }
}
