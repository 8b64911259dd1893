//! Explains the requests that actix-http refuses before any handler sees them. Its own response has only a status, and it offers no
//! hook to change that. So the connection replaces the response on its way out.

use std::time::SystemTime;

use actix_web::http::header::HttpDate;
use bytes::Bytes;

use crate::problem::{Code, Problem};
use crate::response::reply::Media;

/// actix-http does not tell which rule was broken, so this names those that ordinary clients break.
const MALFORMED: &str = "the request is not valid HTTP. In the URL, percent-encode spaces, quotes, #, <, > and all that is not ASCII, \
    as in Z%C3%BCrich, and stay below 64 KiB. Over HTTP/1.0, which nginx uses by default, a POST needs Content-Length: give curl -d '', \
    or give nginx proxy_http_version 1.1. HTTP/1.1 needs one Host header, with only a host and a port. \
    Send Content-Type at most once. This port has no HTTP/2 or gRPC";

/// Returns the response that replaces one which actix-http has made itself. Returns `None` unless that one is a 400 or a 431.
pub(crate) fn explain(response: &[u8]) -> Option<Bytes> {
    let status = response.strip_prefix(b"HTTP/1.")?.split(|byte| *byte == b' ').nth(1)?;
    let problem = match status {
        b"400" => Problem::new(Code::MalformedRequest, MALFORMED),
        b"431" => Problem::new(
            Code::HeadersTooLarge,
            "the request has more than 96 headers, or 128 KiB before its body",
        ),
        _ => return None,
    };
    Some(encode(problem))
}

/// Returns the response to a request whose head is not complete in time.
pub(crate) fn late_head() -> Bytes {
    encode(Problem::new(Code::RequestTimeout, "the headers of the request did not arrive in time"))
}

fn encode(problem: Problem) -> Bytes {
    let status = problem.code.status();
    let body = problem.of_write().to_json(None);
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: {}\r\ncontent-length: {}\r\nconnection: close\r\ndate: {}\r\n\r\n",
        Media::Problem.as_str(),
        body.len(),
        HttpDate::from(SystemTime::now()),
    );
    [head.as_bytes(), &body].concat().into()
}
