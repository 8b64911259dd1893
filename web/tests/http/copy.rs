//! `POST /v1/copy` and `POST /v1/move`.

use serde_json::{json, Value};
use vaultdb_kv::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX_DEFAULT};
use vaultdb_kv::Grants;

use crate::search::fill;
use crate::server::TestServer;

fn next(server: &TestServer, report: &Value) -> Value {
    server.post(report["next"].as_str().unwrap(), "").ok()
}

fn count(server: &TestServer, prefix: &str) -> usize {
    server.get(&format!("/v1/kv?prefix={prefix}&keys_only=true")).ok()["items"].as_array().unwrap().len()
}

#[test]
fn the_largest_atomic_move_is_one_revision_and_leaves_leased_keys() {
    let server = TestServer::start().upgraded();
    let long = "a".repeat(KEY_BYTES_MAX - 5);
    fill(&server, &long, 128);
    let report = server.post("/v1/move?prefix=a&to=b", "").ok();
    assert_eq!(
        report,
        json!({"complete": true, "keys": 128, "leased": 0, "missing": 0, "revision": 3, "next": null})
    );
    assert_eq!((count(&server, "a"), count(&server, "b")), (0, 128));
    server.post("/v1/move?prefix=b&to=cc", "").problem(413, "key_too_large");

    server.put("/v1/kv/lock?ttl=1h", "").ok();
    server.put("/v1/kv/log", "").ok();
    assert_eq!(server.post("/v1/move?prefix=l&to=m", "").ok()["leased"], 1);
    server.post("/v1/move?key=mog&to=lock&overwrite=true", "").problem(409, "conflict");
}

#[test]
fn the_largest_values_take_several_parts() {
    let server = TestServer::start().upgraded();
    for name in 0..3 {
        server.put(&format!("/v1/kv/a/{name}"), vec![0; VALUE_BYTES_MAX_DEFAULT]).ok();
    }
    let first = server.post("/v1/copy?prefix=a/&to=b/", "").ok();
    assert_eq!(
        json!([first["keys"], next(&server, &first)["complete"], count(&server, "")]),
        json!([2, true, 6])
    );
}

#[test]
fn a_move_in_parts_loses_no_write_and_its_parts_can_be_repeated() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 200);
    let checked = server.post("/v1/move?prefix=a/&to=b/&overwrite=true&dry_run=true", "").ok();
    assert_eq!((&checked["keys"], count(&server, "b/")), (&json!(200), 0));
    let first = next(&server, &checked);
    server.post("/key", r#"{"a/00001":"again","a/00150":"newer","a/new":"","b/00160":"theirs"}"#).ok();
    server.delete("/v1/kv/a/00170").ok();
    assert_eq!(next(&server, &checked)["keys"], 128);
    server.post(first["next"].as_str().unwrap(), "").problem(409, "conflict");
    server.delete("/v1/kv/b/00160").ok();
    assert_eq!(next(&server, &first)["keys"], 71);
    let values =
        ["a/00001", "b/00001", "b/00150"].map(|key| server.get(&format!("/v1/kv/{key}")).text().to_owned());
    assert_eq!(values, ["again", "1", "newer"]);
    assert_eq!((count(&server, "a/"), count(&server, "b/")), (2, 199));
}

#[test]
fn a_copy_is_of_one_revision_and_overwrites_only_if_told() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 200);
    server.put("/v1/kv/b/00199", "other").ok();
    server.post("/v1/copy?prefix=a/&to=b/", "").problem(409, "conflict");
    assert_eq!(count(&server, "b/"), 1, "a conflict of a later part is found first");
    let first = server.post("/v1/copy?prefix=a/&to=b/&overwrite=true", "").ok();
    server.put("/v1/kv/a/00199", "later").ok();
    next(&server, &first);
    assert_eq!(server.get("/v1/kv/b/00199").text(), "199");

    let interrupted = server.post("/v1/copy?prefix=a/&to=c/", "").ok();
    let again = server.post("/v1/copy?prefix=a/&to=c/", "").ok();
    assert_eq!(again["revision"], interrupted["revision"]);
    assert_eq!((&next(&server, &again)["complete"], count(&server, "c/")), (&json!(true), 200));
}

#[test]
fn mistakes_and_missing_grants_change_nothing() {
    let server = TestServer::secure(|_, _| ()).upgraded();
    server.put("/v1/kv/a/1", "").ok();
    for query in [
        "prefix=a/&to=a/b/",
        "prefix=a/&to=a",
        "key=a/1&to=a/1",
        "key=a/1",
        "to=b",
        "key=a/1&to=b&force=true",
    ] {
        server.post(&format!("/v1/move?{query}"), "").problem(400, "invalid_parameter");
    }
    server.post("/v1/move?key=a&to=b", "").problem(404, "key_not_found");
    let token = server.token(
        "app",
        Grants { read: vec!["a/".into()], write: vec!["b/".into()], ..Grants::default() },
        None,
    );
    for target in ["move?prefix=a/&to=b/", "copy?prefix=a&to=b/", "copy?prefix=a/&to=c/"] {
        server
            .conn_with(&token)
            .call("POST", &format!("/v1/{target}"), "", Some(b""))
            .problem(403, "forbidden");
    }
    assert_eq!((count(&server, "a/1"), server.fake.keys()), (1, 1));
}

#[test]
fn of_two_moves_of_one_key_only_one_succeeds_however_often_they_are_repeated() {
    let server = TestServer::start().upgraded();
    for (place, key) in [("key=a/1&to=b/1", "a/1"), ("prefix=c/&to=d/", "c/1")] {
        server.put(&format!("/v1/kv/{key}"), "").ok();
        let [winner, loser] =
            [(); 2].map(|()| server.post(&format!("/v1/move?{place}&dry_run=true"), "").ok());
        let first = next(&server, &winner);
        server.post(loser["next"].as_str().unwrap(), "").problem(404, "key_not_found");
        server.put(&format!("/v1/kv/{key}"), "").ok();
        assert_eq!((next(&server, &winner), count(&server, key)), (first, 1));
    }
}

#[test]
fn a_repeated_copy_does_not_bring_back_what_was_deleted_since() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 200);
    let once = |path: &str| server.call("POST", path, "Idempotency-Key: k\r\n", Some(b"")).ok();
    for place in ["key=a/00001&to=b/1", "prefix=a/&to=b/"] {
        let first = once(&format!("/v1/copy?{place}"));
        server.delete("/v1/kv?prefix=b/").ok();
        let again = once(&format!("/v1/copy?{place}"));
        assert_eq!(
            json!([again["keys"], again["revision"], count(&server, "b/")]),
            json!([first["keys"], first["revision"], 0])
        );
        if again["complete"] == false {
            assert_eq!(next(&server, &again)["keys"], 72);
        }
    }
    assert_eq!(count(&server, "b/"), 72);
}

#[test]
fn a_repeated_part_names_the_rest_of_a_source_that_is_deleted_by_now() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 300);
    let first = server.post("/v1/copy?prefix=a/&to=b/", "").ok();
    server.delete("/v1/kv?prefix=a/").ok();
    next(&server, &first);
    let repeated = next(&server, &first);
    assert_eq!((&next(&server, &repeated)["keys"], count(&server, "b/")), (&json!(44), 300));
}

#[test]
fn later_parts_go_on_when_their_revision_is_compacted() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 300);
    for (route, target) in [("copy", "b/"), ("move", "c/")] {
        let mut report = server.post(&format!("/v1/{route}?prefix=a/&to={target}"), "").ok();
        while report["complete"] == false {
            server.post("/v1/compact", json!({"revision": report["revision"]}).to_string()).ok();
            report = next(&server, &report);
        }
        assert_eq!(count(&server, target), 300);
    }
    assert_eq!(count(&server, "a/"), 0);
}

#[test]
fn a_whole_copy_that_is_repeated_writes_nothing_whichever_targets_were_equal() {
    for (place, keys) in [("prefix=a/&to=b/", 300), ("key=a/00001&to=b/00001", 1)] {
        for missing in ["b/", "b/0000", "b/002", "none"] {
            let server = TestServer::start().upgraded();
            fill(&server, "a/", 300);
            fill(&server, "b/", 300);
            server.delete(&format!("/v1/kv?prefix={missing}")).ok();
            let copy = || {
                let first = server
                    .call("POST", &format!("/v1/copy?{place}"), "Idempotency-Key: k\r\n", Some(b""))
                    .ok();
                let rest = |report: &Value| (report["complete"] == false).then(|| next(&server, report));
                Vec::from_iter(std::iter::successors(Some(first), rest))
            };
            let reports = copy();
            assert_eq!(reports.iter().map(|report| report["keys"].as_u64().unwrap()).sum::<u64>(), keys);
            server.delete("/v1/kv?prefix=b/").ok();
            assert_eq!((copy(), count(&server, "b/")), (reports, 0), "{place} without {missing}");
        }
    }
}

#[test]
fn a_new_key_does_not_count_for_one_that_a_compacted_copy_has_lost() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 200);
    let first = server.post("/v1/copy?prefix=a/&to=b/", "").ok();
    let moved = server.post("/v1/move?key=a/00150&to=a/00150-new", "").ok();
    server.post("/v1/compact", json!({"revision": moved["revision"]}).to_string()).ok();
    for _ in 0..2 {
        assert_eq!(next(&server, &first)["keys"], 71);
    }
    assert_eq!(count(&server, "b/"), 200, "the new key is copied all the same");
}

#[test]
fn a_part_is_applied_once_wherever_its_repetition_begins() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 200);
    let first = server.post("/v1/copy?prefix=a/&to=b/", "").ok();
    next(&server, &first);
    server.delete("/v1/kv?prefix=b/").ok();
    let path = first["next"].as_str().unwrap();
    assert!(path.contains("00127&"), "{path}");
    let repeated = server.post(&path.replace("00127&", "00100&"), "").ok();
    assert_eq!((&repeated["complete"], count(&server, "b/")), (&json!(true), 0));
}

#[test]
fn a_part_with_only_leased_keys_is_remembered_but_a_dry_run_is_not() {
    let server = TestServer::start().upgraded();
    let once = |path: &str| server.call("POST", path, "Idempotency-Key: k\r\n", Some(b"")).ok();
    for place in ["key=a/1&to=b/1", "prefix=a/&to=b/"] {
        server.put("/v1/kv/a/1?ttl=1h", "").ok();
        let first = once(&format!("/v1/move?{place}"));
        server.put("/v1/kv/a/1", "").ok();
        assert_eq!((once(&format!("/v1/move?{place}")), count(&server, "b/")), (first, 0));
    }
    for _ in 0..2 {
        next(&server, &once("/v1/copy?prefix=a/&to=b/&dry_run=true"));
        assert_eq!(count(&server, "b/"), 1);
        server.delete("/v1/kv/b/1").ok();
    }
}

#[test]
fn a_repeated_part_counts_the_keys_that_it_took_from_a_revision_that_is_compacted_by_now() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 200);
    let first = server.post("/v1/copy?prefix=a/&to=b/", "").ok();
    server.delete("/v1/kv?prefix=a/0015").ok();
    let created_again = server.put("/v1/kv/a/00150", "new").ok();
    let last = next(&server, &first);
    server.post("/v1/compact", json!({"revision": created_again["revision"]}).to_string()).ok();
    assert_eq!((&last["keys"], &last["missing"]), (&json!(72), &json!(0)));
    let mut repeated = next(&server, &first);
    assert_eq!(repeated["missing"], Value::Null);
    repeated["missing"] = json!(0);
    assert_eq!(repeated, last);
}

#[test]
fn a_repeated_part_counts_the_keys_whose_large_targets_it_has_replaced() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 12);
    for number in 0..12 {
        server.put(&format!("/v1/kv/b/{number:05}"), vec![0; VALUE_BYTES_MAX_DEFAULT]).ok();
    }
    for route in ["copy?prefix=b/&to=c/", "move?prefix=b/&to=c/", "copy?prefix=a/&to=c/"] {
        let mut report = server.post(&format!("/v1/{route}&overwrite=true&dry_run=true"), "").ok();
        while report["complete"] == false {
            let applied = next(&server, &report);
            assert_eq!(next(&server, &report), applied, "{route}");
            report = applied;
        }
    }
}

#[test]
fn a_move_does_not_lack_a_key_whose_lease_has_ended_meanwhile() {
    let server = TestServer::start().upgraded();
    fill(&server, "a/", 2);
    let leased = server.put("/v1/kv/a/lock?ttl=1h", "").ok();
    let checked = server.post("/v1/move?prefix=a/&to=b/&dry_run=true", "").ok();
    server.delete(&format!("/v1/leases/{}", leased["lease"].as_str().unwrap())).ok();
    for report in [(); 2].map(|()| next(&server, &checked)) {
        assert_eq!(json!([checked["keys"], report["keys"], report["leased"]]), json!([3, 2, 1]));
    }
}

/// Runs a move of `a/` to its end, and returns the sum of `missing`. With `repeats`, it goes on from the repetition of each request.
fn sum_missing(server: &TestServer, mut report: Value, repeats: bool) -> Option<u64> {
    let mut sum = Some(0);
    while report["complete"] == false {
        let applied = next(server, &report);
        report = if repeats { next(server, &report) } else { applied };
        sum = sum.zip(report["missing"].as_u64()).map(|(sum, missing)| sum + missing);
    }
    sum
}

#[test]
fn each_key_that_is_gone_at_its_turn_is_reported_as_missing_once() {
    for repeats in [false, true] {
        let server = TestServer::start().upgraded();
        fill(&server, "a/", 300);
        let checked = server.post("/v1/move?prefix=a/&to=b/&dry_run=true", "").ok();
        // These are the first key, the keys around the end of the first batch, and the last key.
        for number in [0, 126, 127, 128, 299] {
            server.delete(&format!("/v1/kv/a/{number:05}")).ok();
        }
        server.put("/v1/kv/a/00128", "created again").ok();
        server.put("/v1/kv/b/00126?ttl=1h", "no move has written this").ok();
        server.put("/v1/kv/b/00127", "nor this").ok();
        server.post("/v1/move?key=a/00005&to=b/00005", "").ok();
        assert_eq!(sum_missing(&server, checked, repeats), Some(5), "repeats: {repeats}");
    }
}

#[test]
fn a_key_has_arrived_if_the_target_had_its_last_value_when_it_was_removed() {
    let copy = ("POST", "/v1/copy?key=a/00001&to=b/00001");
    let moved = ("POST", "/v1/move?key=a/00001&to=b/00001");
    let deleted = ("DELETE", "/v1/kv/a/00001");
    let source_written = ("PUT", "/v1/kv/a/00001");
    let target_written = ("PUT", "/v1/kv/b/00001");
    for (before, meanwhile, missing) in [
        (&[][..], &[source_written, moved, target_written][..], 0),
        (&[copy], &[moved], 0),
        (&[], &[copy, deleted, source_written], 0),
        (&[], &[copy, source_written, deleted], 1),
    ] {
        let server = TestServer::start().upgraded();
        fill(&server, "a/", 3);
        let run = |requests: &[(&str, &str)]| {
            for (number, (method, path)) in requests.iter().enumerate() {
                let value = format!("value {number}");
                server.call(method, path, "", (*method == "PUT").then_some(value.as_bytes())).ok();
            }
        };
        run(before);
        let checked = server.post("/v1/move?prefix=a/&to=b/&dry_run=true", "").ok();
        run(meanwhile);
        assert_eq!(sum_missing(&server, checked, true), Some(missing), "{before:?} {meanwhile:?}");
    }
}

#[test]
fn after_a_compaction_the_node_cannot_tell_how_many_keys_are_missing() {
    for repeats in [false, true] {
        let server = TestServer::start().upgraded();
        fill(&server, "a/", 200);
        let first = server.post("/v1/move?prefix=a/&to=b/", "").ok();
        assert_eq!(first["missing"], 0);
        let deleted = server.delete("/v1/kv/a/00150").ok();
        server.post("/v1/compact", json!({"revision": deleted["revision"]}).to_string()).ok();
        assert_eq!(sum_missing(&server, first, repeats), None, "repeats: {repeats}");
    }
}
