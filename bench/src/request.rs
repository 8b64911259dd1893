//! HTTP requests that are encoded once. For each use only the keys are replaced.

use std::fmt::Write;
use std::ops::Range;

use crate::keys::{key_name, KEY_BYTES};
use crate::values::Values;

#[derive(Debug, Clone)]
pub struct Request {
    bytes: Vec<u8>,
    /// Where each key begins.
    key_offsets: Vec<usize>,
}

impl Request {
    /// `PUT /v1/kv/{key}`; each line of `headers` ends with CRLF, `query` is empty or begins with `?`.
    pub fn put(headers: &str, query: &str, value: &str) -> Self {
        Self::build(
            "PUT",
            headers,
            &[Part::Text("/v1/kv/"), Part::Key, Part::Text(query)],
            &[Part::Text(value)],
        )
    }

    /// The keys differ from those of puts, whose values are no numbers.
    pub fn incr(headers: &str) -> Self {
        Self::build("POST", headers, &[Part::Text("/v1/incr/"), Part::Key, Part::Text("-counter")], &[])
    }

    /// `GET /v1/kv/{key}`.
    pub fn get(headers: &str, query: &str) -> Self {
        Self::build("GET", headers, &[Part::Text("/v1/kv/"), Part::Key, Part::Text(query)], &[])
    }

    /// `POST /key` with several pairs, all with the same value.
    pub fn batch(headers: &str, query: &str, value: &str, pairs: usize) -> Self {
        let mut body = vec![Part::Text("{\"")];
        for pair in 0..pairs {
            if pair > 0 {
                body.push(Part::Text("\",\""));
            }
            body.extend([Part::Key, Part::Text("\":\""), Part::Text(value)]);
        }
        body.push(Part::Text("\"}"));
        Self::build("POST", headers, &[Part::Text("/key"), Part::Text(query)], &body)
    }

    /// `POST /key` with fixed keys, each with its own value.
    pub fn prefill(headers: &str, keys: Range<u64>, values: &Values) -> Self {
        let mut body = String::from("{");
        let mut value = Vec::new();
        for key in keys {
            values.write(key, &mut value);
            let comma = if body.len() > 1 { "," } else { "" };
            let _infallible =
                write!(body, "{comma}\"{}\":\"{}\"", key_name(key).escape_ascii(), value.escape_ascii());
        }
        body.push('}');
        Self::build("POST", headers, &[Part::Text("/key")], &[Part::Text(&body)])
    }

    fn build(method: &str, headers: &str, path: &[Part<'_>], body: &[Part<'_>]) -> Self {
        let mut request = Self { bytes: Vec::new(), key_offsets: Vec::new() };
        request.push(&[Part::Text(method), Part::Text(" ")]);
        request.push(path);
        request.push(&[Part::Text(" HTTP/1.1\r\n"), Part::Text(headers)]);
        if method != "GET" {
            let length: usize = body.iter().map(Part::len).sum();
            request.push(&[Part::Text(&format!("content-length: {length}\r\n"))]);
        }
        request.push(&[Part::Text("\r\n")]);
        request.push(body);
        request
    }

    fn push(&mut self, parts: &[Part<'_>]) {
        for part in parts {
            match part {
                Part::Text(text) => self.bytes.extend_from_slice(text.as_bytes()),
                Part::Key => {
                    self.key_offsets.push(self.bytes.len());
                    self.bytes.extend_from_slice(&key_name(0));
                }
            }
        }
    }

    pub fn set_keys(&mut self, keys: impl IntoIterator<Item = u64>) {
        for (offset, key) in self.key_offsets.iter().zip(keys) {
            self.bytes[*offset..*offset + KEY_BYTES].copy_from_slice(&key_name(key));
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Debug, Clone, Copy)]
enum Part<'a> {
    Text(&'a str),
    Key,
}

impl Part<'_> {
    fn len(&self) -> usize {
        match self {
            Part::Text(text) => text.len(),
            Part::Key => KEY_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(mut request: Request) -> String {
        request.set_keys(1..);
        String::from_utf8(request.bytes).expect("text")
    }

    #[test]
    fn requests_to_the_letter() {
        assert_eq!(
            encoded(Request::put("host: h:1\r\n", "?ack=leader", "abc")),
            "PUT /v1/kv/_bench/000000001?ack=leader HTTP/1.1\r\nhost: h:1\r\ncontent-length: 3\r\n\r\nabc"
        );
        assert_eq!(
            encoded(Request::get("host: h:1\r\n", "?consistency=stale")),
            "GET /v1/kv/_bench/000000001?consistency=stale HTTP/1.1\r\nhost: h:1\r\n\r\n"
        );
        assert_eq!(
            encoded(Request::batch("host: h:1\r\n", "", "v", 2)),
            "POST /key HTTP/1.1\r\nhost: h:1\r\ncontent-length: 47\r\n\r\n\
             {\"_bench/000000001\":\"v\",\"_bench/000000002\":\"v\"}"
        );
        assert_eq!(
            encoded(Request::prefill("host: h:1\r\n", 8..10, &Values::new(1, 2))),
            "POST /key HTTP/1.1\r\nhost: h:1\r\ncontent-length: 49\r\n\r\n\
             {\"_bench/000000008\":\"08\",\"_bench/000000009\":\"09\"}"
        );
    }

    #[test]
    fn new_keys_replace_the_old_ones() {
        let mut request = Request::get("host: h\r\n", "");
        request.set_keys([999_999_999]);
        request.set_keys([1]);
        assert!(request.bytes().starts_with(b"GET /v1/kv/_bench/000000001 "));
    }
}
