//! Who may send which request. The requests come from the OpenAPI document, which has each route with the grants that it needs.

use std::io::Write;

use serde_json::Value;
use vaultdb_kv::Grants;

use crate::client::{Answer, Chunks, Conn};
use crate::peer::Peer;
use crate::server::{until, TestServer};

/// Of a key, a member and a token that exist.
pub const KNOWN: &str = "node1";

#[derive(Debug)]
pub struct Operation {
    pub method: String,
    /// With the names of a path's variable parts.
    pub path: String,
    /// Any one of them is enough; `None` if the request needs no token.
    pub grants: Option<Vec<String>>,
}

impl Operation {
    pub fn all(server: &TestServer) -> Vec<Self> {
        let document = server.conn_with("").call("GET", "/openapi.json", "", None).ok();
        let mut all = Vec::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            let operations = item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters");
            for (method, operation) in operations {
                let schemes = operation["security"].as_array().unwrap();
                let grants = schemes.iter().flat_map(|scheme| scheme["token"].as_array().unwrap());
                let grants: Vec<_> = grants.map(|grant| grant.as_str().unwrap().to_owned()).collect();
                let grants = (!schemes.is_empty()).then_some(grants);
                let methods = if method == "get" { vec!["GET", "HEAD"] } else { vec![&**method] };
                for method in methods {
                    let (method, path) = (method.to_uppercase(), path.clone());
                    all.push(Self { method, path, grants: grants.clone() });
                }
            }
        }
        all
    }

    /// Sends the request for a key, member or token of this name. Of a stream, only the head is read.
    pub fn send(&self, mut conn: Conn, name: &str) -> Answer {
        let mut target = self.path.clone();
        for (variable, value) in
            [("{key}", name), ("{name}", name), ("{id}", "1"), ("{term}-{log_index}", "1-1")]
        {
            target = target.replace(variable, value);
        }
        assert!(!target.contains('{'), "{target}: add a value to the list above");
        let has_prefix =
            ["/v1/kv", "/v1/watch", "/v1/diff", "/v1/usage", "/v1/undo", "/v1/log"].contains(&&*self.path);
        let range = match &*self.path {
            "/v1/history" => format!("&key={name}"),
            "/v1/search" => format!("&text=x&prefix={name}"),
            "/v1/copy" | "/v1/move" => format!("&key={name}&to={name}2"),
            _ if has_prefix => format!("&prefix={name}"),
            _ => String::new(),
        };
        let body = match &*self.path {
            "/v1/txn" => format!(r#"{{"then":[{{"delete":{{"key":"{name}"}}}}]}}"#),
            "/v1/leases" | "/v1/locks/{name}" => r#"{"ttl":"1h"}"#.to_owned(),
            "/key" => format!(r#"{{"{name}":"1"}}"#),
            _ => format!(r#"{{"name":"{name}"}}"#),
        };
        let body = (!matches!(&*self.method, "GET" | "HEAD")).then_some(body.as_bytes());
        conn.send(&self.method, &format!("{target}?timeout=2s{range}"), "", body);
        let mut answer = conn.read(true);
        if self.method != "HEAD" && answer.status >= 400 {
            conn.read_body(&mut answer);
        }
        answer
    }

    /// Whether a token with only this grant is enough.
    pub fn allows(&self, grant: &str) -> bool {
        let Some(grants) = &self.grants else { return true };
        let has = |needed: &str| grants.iter().any(|grant| grant == needed);
        grants.is_empty() || grant == "admin" || has(grant) || (grant == "write" && has("read"))
    }
}

/// A token with one grant. Those for keys only have names that begin with `prefix`.
pub fn grants(kind: &str, prefix: &str) -> Grants {
    let prefixes = |of| if kind == of { vec![prefix.to_owned()] } else { Vec::new() };
    let (read, write) = (prefixes("read"), prefixes("write"));
    Grants {
        read,
        write,
        monitor: kind == "monitor",
        operator: kind == "operator",
        admin: kind == "admin",
        join: kind == "join",
    }
}

/// A server with a key, a token and another member that are named [`KNOWN`].
fn server() -> (TestServer, Peer) {
    let server = TestServer::secure(|_, _| ());
    server.put(&format!("/v1/kv/{KNOWN}"), "the value").ok();
    server.token(KNOWN, Grants::default(), None);
    let peer = Peer::start(&server);
    peer.answer(200, Value::Null);
    (server, peer)
}

/// Requests to the other member, without the polls that a node sends by itself.
fn forwarded(peer: &Peer) -> usize {
    peer.requests().iter().filter(|request| !request.line.contains("/v1/observation")).count()
}

/// The answer does not depend on what exists, and says nothing about the cluster.
#[test]
fn requests_without_a_valid_token_learn_nothing() {
    let (server, peer) = server();
    let expired = server.token("expired", grants("admin", ""), Some(1));
    let operations = Operation::all(&server);
    for operation in operations.iter().filter(|operation| operation.grants.is_some()) {
        for token in ["", "vdb_unknown", "vdbn_0.0.x", &expired] {
            let answers = [KNOWN, "absent"].map(|name| {
                let mut answer = operation.send(server.conn_with(token), name);
                answer.headers.retain(|(name, _)| name != "date");
                answer.headers.sort();
                answer
            });
            let [known, absent] = &answers;
            assert_eq!(known.status, 401, "{operation:?} with {token:?}: {known:?}");
            assert_eq!((&known.headers, &known.body), (&absent.headers, &absent.body), "{operation:?}");
            assert_eq!(known.header("www-authenticate"), Some("Bearer"));
            assert!(known.headers.iter().all(|(name, _)| !name.starts_with("vault-")), "{known:?}");
            if operation.method != "HEAD" {
                known.problem(401, "unauthenticated");
            }
        }
    }
    assert_eq!(server.fake.value(KNOWN.as_bytes()).unwrap(), b"the value");
    assert_eq!((server.fake.keys(), forwarded(&peer)), (1, 0));
}

/// Every route takes the grants that it names, for the keys of the request, and no others.
#[test]
fn each_route_needs_its_grant() {
    let (server, peer) = server();
    let kinds = ["read", "write", "monitor", "operator", "join", "admin"];
    let tokens =
        kinds.map(|kind| (kind, KNOWN, server.token(&format!("{kind}-known"), grants(kind, KNOWN), None)));
    let others = ["read", "write"]
        .map(|kind| (kind, "other", server.token(&format!("{kind}-other"), grants(kind, "other"), None)));
    let tokens: Vec<_> = tokens.into_iter().chain(others).collect();
    let operations = Operation::all(&server);
    assert!(operations.len() > 40, "{operations:?}");
    // Refused requests first: they must change nothing.
    for is_allowed in [false, true] {
        for operation in &operations {
            let needs_key = operation.path != "/v1/leases"
                && !operation.allows("none")
                && (operation.allows("read") || operation.allows("write"));
            for (kind, prefix, token) in &tokens {
                if is_allowed != (operation.allows(kind) && !(needs_key && *prefix == "other")) {
                    continue;
                }
                let answer = operation.send(server.conn_with(token), KNOWN);
                let is_refused = matches!(answer.status, 401 | 403);
                assert_eq!(is_refused, !is_allowed, "{operation:?} with {kind} of {prefix}: {answer:?}");
                if is_refused && operation.method != "HEAD" {
                    let problem = answer.problem(403, "forbidden");
                    assert!(!problem.to_string().contains("the value"), "{problem}");
                }
            }
        }
        if !is_allowed {
            assert_eq!(server.fake.value(KNOWN.as_bytes()).unwrap(), b"the value");
            assert_eq!((server.fake.keys(), forwarded(&peer)), (1, 0));
        }
    }
}

/// Of several pairs, each key needs the grant; without it, none is written.
#[test]
fn writes_of_several_keys_need_all_grants() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("app", grants("write", "app/"), None);
    let mut conn = server.conn_with(&token);
    let refused = conn.call("POST", "/key", "", Some(br#"{"app/a":"1","other":"2"}"#));
    let problem = refused.problem(403, "forbidden");
    assert_eq!(problem["applied"], "no");
    assert!(problem["detail"].as_str().unwrap().contains("writing the key \"other\""), "{problem}");
    assert_eq!(server.fake.keys(), 0);
    conn.call("POST", "/key", "", Some(br#"{"app/a":"1","app/b":"2"}"#)).ok();
}

/// A listing stays in the range of the grant, also with the cursor of another client.
#[test]
fn listings_end_at_the_grant() {
    let server = TestServer::secure(|_, _| ());
    for key in ["a/1", "a/2", "b/1", "b/2"] {
        server.put(&format!("/v1/kv/{key}"), key).ok();
    }
    let token = server.token("a", grants("read", "a/"), None);
    let mut conn = server.conn_with(&token);
    let mut list = |query: &str| conn.call("GET", &format!("/v1/kv?{query}"), "", None);
    for query in
        ["", "prefix=a", "prefix=b/", "start=a/", "start=a/&end=b/2", "end=a/2", "prefix=a/&start=b&cursor="]
    {
        let answer = list(query);
        match query.starts_with("prefix=a/") {
            true => assert_eq!(answer.ok()["items"].as_array().unwrap().len(), 0, "an empty range"),
            false => drop(answer.problem(403, "forbidden")),
        }
    }
    let cursor_of = |page: Value| page["next"].as_str().unwrap().to_owned();
    let own = cursor_of(list("prefix=a/&limit=1").ok());
    assert_eq!(list(&format!("cursor={own}")).ok()["items"][0]["key"], "a/2");
    for range in ["", "prefix=b/&"] {
        let foreign = cursor_of(server.get(&format!("/v1/kv?{range}limit=1")).ok());
        list(&format!("cursor={foreign}")).problem(403, "forbidden");
    }
}

/// Requests without a token get their answer while others hold all places.
#[test]
fn requests_without_a_token_take_no_place() {
    let server = TestServer::secure(|options, _| options.requests_in_flight_max = 1);
    server.fake.hold_reads();
    let mut waiting = server.conn();
    waiting.send("GET", "/v1/kv/a?timeout=60s", "", None);
    server.until_in_flight(1);
    server.conn_with("").call("GET", "/v1/kv/a", "", None).problem(401, "unauthenticated");
    server.get("/v1/kv/a").problem(429, "overloaded");
    server.fake.read_permits.add_permits(9);
    waiting.read(false).problem(404, "key_not_found");
}

/// Clients do not repeat a request that was answered with 401, and the token may be new.
#[test]
fn tokens_that_cannot_be_checked_are_not_called_invalid() {
    let server = TestServer::secure(|_, _| ());
    server.fake.set(|behavior| behavior.reads_hang = true);
    let mut conn = server.conn_with("vdb_unknown");
    conn.call("GET", "/status?timeout=50ms", "", None).problem(503, "no_leader");
    server.fake.set(|behavior| behavior.reads_hang = false);
    conn.call("GET", "/status", "", None).problem(401, "unauthenticated");
}

#[test]
fn all_pages_of_a_stale_listing_work_without_a_leader() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("reader", grants("admin", ""), None);
    let mut conn = server.conn_with(&token);
    for key in ["a", "b"] {
        server.put(&format!("/v1/kv/{key}"), "v").ok();
    }
    let mut get = |path: &str| conn.call("GET", path, "", None);
    let [stale, fresh] = ["stale", "linearizable"].map(|level| {
        let page = get(&format!("/v1/kv?limit=1&consistency={level}")).ok();
        page["next"].as_str().unwrap().to_owned()
    });
    server.fake.set(|behavior| {
        behavior.reads_hang = true;
        behavior.trusts_tokens = false;
    });
    assert_eq!(get(&format!("/v1/kv?cursor={stale}")).ok()["items"][0]["key"], "b");
    get(&format!("/v1/kv?timeout=50ms&cursor={fresh}")).problem(503, "no_leader");
}

/// Open streams end when their token is revoked.
#[test]
fn streams_end_with_their_token() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("operator", grants("operator", ""), None);
    let mut streams = ["/v1/events", "/v1/cluster"]
        .map(|target| Chunks::get(server.conn_with(&token), target, "Accept: text/event-stream\r\n"));
    for stream in &mut streams {
        stream.next().unwrap().unwrap();
    }
    server.delete("/v1/tokens/operator").ok();
    for stream in &mut streams {
        until("the stream is cut off", || stream.next().is_err());
    }
}

#[test]
fn requests_that_wait_end_with_their_token() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("app", grants("write", "a"), None);
    let revision = server.put("/v1/kv/a", "old").ok()["revision"].as_u64().unwrap();
    server.fake.set(|behavior| behavior.trusts_tokens = true);
    server.fake.hold_reads();
    let [mut read, mut write] = [(); 2].map(|()| server.conn_with(&token));
    read.send("GET", &format!("/v1/kv/a?min_revision={}&timeout=60s", revision + 1), "", None);
    write.send("PUT", "/v1/kv/a?timeout=60s", "Content-Length: 6\r\n", None);
    server.until_in_flight(2);
    server.delete("/v1/tokens/app").ok();
    server.put("/v1/kv/a", "new").ok();
    server.fake.read_permits.add_permits(1_000);
    write.write_all(b"stolen").unwrap();
    read.read(false).problem(401, "unauthenticated");
    assert_eq!(write.read(false).problem(401, "unauthenticated")["applied"], "no");
    assert_eq!(server.get("/v1/kv/a").text(), "new");
}

#[test]
fn metrics_can_be_public() {
    let server = TestServer::secure(|options, _| options.port.metrics_public = true);
    let mut conn = server.conn_with("");
    assert_eq!(conn.call("GET", "/metrics", "", None).status, 200);
    conn.call("GET", "/status", "", None).problem(401, "unauthenticated");
}
