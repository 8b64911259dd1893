//! Where a request to the JSON gateway ends over HTTP/1.1, and what a client can make its parser keep in memory.

use base64::prelude::{Engine, BASE64_STANDARD};
use serde_json::json;
use tokio::task::spawn_blocking;
use vaultdb_kit::http::framing::Port;

use crate::server::run;

fn put(key: &str, value: &str) -> (String, String) {
    let body = json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) });
    ("POST /v3/kv/put".into(), body.to_string())
}

fn check(test: fn(&Port<'_>)) {
    run(
        |_| (),
        async |server| {
            let (address, fake) = (server.address, server.fake.clone());
            spawn_blocking(move || test(&Port { address, fake: &fake, put })).await.unwrap();
        },
    );
}

#[test]
fn a_bare_line_feed_in_chunks_lets_no_body_run_as_a_request() {
    check(|port| port.assert_bare_line_feeds_refused());
}

#[test]
fn chunk_extensions_and_trailers_are_limited() {
    check(|port| port.assert_endless_framing_refused());
}

#[test]
fn valid_chunk_extensions_and_trailers_are_ignored() {
    check(|port| port.assert_extensions_and_trailers_ignored());
}

#[test]
fn the_length_of_a_body_holds_beside_an_offer_of_websocket() {
    check(|port| port.assert_length_holds_beside_an_upgrade());
}

#[test]
fn a_huge_header_name_is_refused() {
    check(|port| port.assert_long_header_names_refused());
}

#[test]
fn unread_answers_without_a_body_stop_the_reading() {
    check(|port| {
        port.assert_unread_answers_stop_the_reading("HEAD /version HTTP/1.1\r\nHost: localhost\r\n\r\n");
    });
}
