//! What a member of a team may see and do with its own credentials.

use std::fs;
use std::time::Duration;

use serde_json::{json, Value};

use crate::support::commands::{client, fails, input, output_of, succeeds};
use crate::support::{eventually, Cluster, Plan, Request, Response};

/// Starts a cluster in which `ada`, with the password `first`, may write `teams/shop/` and read `common/`.
pub fn start_with_ada(nodes: usize) -> Cluster {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(nodes) });
    for line in [
        "role add shop",
        "role grant shop readwrite --prefix teams/shop/",
        "role grant shop read --prefix common/",
        "user add ada",
        "user grant ada shop",
    ] {
        succeeds(client(&cluster, &[]).args(line.split(' ')).stdin(input("first")));
    }
    cluster
}

fn ask_with(cluster: &Cluster, node: usize, token: &str, request: Request) -> Response {
    cluster.ask(node, &request.header("Authorization", &format!("Bearer {token}")))
}

fn sign_in(cluster: &Cluster, password: &str) -> String {
    let body = json!({ "name": "ada", "password": password }).to_string();
    cluster.ask(0, &Request::post("/v1/sessions", body)).ok()["token"].as_str().unwrap().to_owned()
}

fn is_valid(cluster: &Cluster, node: usize, token: &str) -> bool {
    match ask_with(cluster, node, token, Request::get("/v1/caller")).status {
        200 => true,
        401 => false,
        other => panic!("status {other}"),
    }
}

#[test]
fn a_listing_of_folders_has_only_names_that_the_caller_may_read() {
    let cluster = start_with_ada(1);
    for key in [
        "a",
        "common/tz",
        "hr/pay",
        "teams/hr/pay",
        "teams/readme",
        "teams/shop/db/host",
        "teams/shop/x",
        "z/1",
    ] {
        cluster.must_put(0, key, "1");
    }
    let session = sign_in(&cluster, "first");
    let get = |query: &str| ask_with(&cluster, 0, &session, Request::get(format!("/v1/kv?{query}")));
    // Each page has one item, so that each cursor is used.
    let names = |query: &str| {
        let (mut names, mut page) = (Vec::new(), get(&format!("{query}&limit=1")).ok());
        loop {
            names.extend(page["items"].as_array().unwrap().iter().map(|item| item["key"].clone()));
            let Some(next) = page["next"].as_str() else { break names };
            page = get(&format!("cursor={next}&limit=1")).ok();
        }
    };
    assert_eq!(names("separator=/"), ["common/", "teams/"]);
    assert_eq!(names("separator=/&prefix=teams/"), ["teams/shop/"]);
    assert_eq!(names("separator=/&prefix=teams/shop/"), ["teams/shop/db/", "teams/shop/x"]);
    assert_eq!(names("separator=%00&authors=true"), ["common/tz", "teams/shop/db/host", "teams/shop/x"]);
    for query in ["separator=/&prefix=hr/", "separator=/&prefix=none/", "prefix=teams/&authors=true"] {
        get(query).problem(403, "forbidden");
    }
    // A folder with only foreign keys is not listed, although the caller could create keys in it.
    output_of(&cluster, "del --prefix teams/shop/");
    assert_eq!(names("separator=/"), ["common/"]);

    let caller = ask_with(&cluster, 0, &session, Request::get("/v1/caller")).ok();
    let shop = json!({ "start_base64": "dGVhbXMvc2hvcC8=", "end_base64": "dGVhbXMvc2hvcDA=" });
    assert_eq!(
        [&caller["name"], &caller["read"][1], &caller["write"]],
        [&json!("user ada"), &shop, &json!([shop])]
    );
}

#[test]
fn signing_out_ends_one_session_on_all_nodes_for_good() {
    let mut cluster = start_with_ada(3);
    let [ended, other] = [(); 2].map(|()| sign_in(&cluster, "first"));
    ask_with(&cluster, 1, &ended, Request::delete("/v1/sessions")).ok();
    let later = sign_in(&cluster, "first");
    let check = |cluster: &Cluster| {
        for node in 0..3 {
            assert_eq!(
                [&ended, &other, &later].map(|token| is_valid(cluster, node, token)),
                [false, true, true]
            );
        }
    };
    check(&cluster);
    cluster.kill9_all(&[0, 1, 2]);
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_formed();
    cluster.wait_converged();
    check(&cluster);
    cluster.ask(0, &Request::delete("/v1/sessions")).problem(409, "conflict");
}

#[test]
fn a_user_changes_only_its_own_password_and_only_with_the_current_one() {
    let cluster = start_with_ada(1);
    succeeds(client(&cluster, &["user", "add", "bob"]).stdin(input("first")));
    let session = sign_in(&cluster, "first");
    for (name, body) in [
        ("ada", json!({ "password": "x" })),
        ("ada", json!({ "password": "x", "current_password": "wrong" })),
        ("ada", json!({ "password": null, "current_password": "first" })),
        ("bob", json!({ "password": "x", "current_password": "first" })),
    ] {
        let request = Request::post(format!("/v1/users/{name}/password"), body.to_string());
        ask_with(&cluster, 0, &session, request).problem(403, "forbidden");
    }
    fs::write(cluster.dir().join("first"), "first").unwrap();
    let mut passwd =
        client(&cluster, &["user", "passwd", "ada", "--user", "ada", "--password-file", "first"]);
    succeeds(passwd.current_dir(cluster.dir()).stdin(input("second")));
    assert!(!is_valid(&cluster, 0, &session) && is_valid(&cluster, 0, &sign_in(&cluster, "second")));
}

#[test]
fn a_replaced_token_leaves_no_gap_and_its_successor_keeps_its_lock() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let old = output_of(&cluster, "token create app --write app/ --ttl 2d");
    let lock = ask_with(&cluster, 0, &old, Request::post("/v1/locks/app/job", r#"{"ttl": "10m"}"#)).ok();
    let renew = |token: &str| {
        let path = format!("/v1/leases/{}/keepalive", lock["lease"].as_str().unwrap());
        ask_with(&cluster, 0, token, Request::post(path, "")).status
    };
    fails(&mut client(&cluster, &["token", "create", "app", "--replace"]), 1, &["ttl"]);
    fails(&mut client(&cluster, &["token", "create", "ap", "--replace"]), 1, &["404"]);
    let new = output_of(&cluster, "token create app --replace --ttl 30d");
    assert_eq!([renew(&old), renew(&new)], [200, 200]);
    for token in [&old, &new] {
        let put = |key| ask_with(&cluster, 0, token, Request::put(format!("/v1/kv/{key}"), "1")).status;
        assert_eq!([put("app/a"), put("other")], [200, 403]);
    }
    assert!(output_of(&cluster, "token list").contains("the token that it has replaced is valid for"));

    let newest = output_of(&cluster, "token create app --replace --ttl 30d --overlap 1s");
    eventually("the overlap ends", Duration::from_secs(30), || {
        (renew(&new) == 401).then_some(()).ok_or(String::new())
    });
    assert_eq!(renew(&newest), 200);
    output_of(&cluster, "token revoke app");
    assert_eq!([renew(&old), renew(&newest)], [401, 401]);
}

#[test]
fn a_monitor_learns_when_a_token_expires_and_how_full_a_quota_is_but_not_its_prefix() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let monitor = output_of(&cluster, "token create prometheus --monitor --ttl 2d");
    output_of(&cluster, "quota set hidden/ --keys 4");
    cluster.must_put(0, "hidden/a", "1");
    let tokens: Value = serde_json::from_str(&output_of(&cluster, "token list --output json")).unwrap();
    let expiry = tokens["tokens"][0]["expires_ms"].as_u64().unwrap() / 1_000;
    let metrics = ask_with(&cluster, 0, &monitor, Request::get("/metrics")).text();
    assert!(metrics
        .contains(&format!("vaultdb_token_expiry_timestamp_seconds{{token=\"prometheus\"}} {expiry}\n")));
    assert!(metrics.contains("vaultdb_quota_fullest_ratio 0.25\n") && !metrics.contains("hidden"));
}
