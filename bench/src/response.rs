//! Parses HTTP/1.1 responses as far as necessary. Bodies of successful responses are compared, but never copied.

use serde_json::Value;

const HEAD_BYTES_MAX: usize = 16 * 1024;
const HEADERS_MAX: usize = 64;
/// The rest of an error's body is ignored. Problem documents are far smaller.
const ERROR_BODY_BYTES_MAX: usize = 4 * 1024;
const CODE_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// Whether the server closes the connection.
    pub closes: bool,
    /// Whether a successful response has another body than expected.
    pub wrong: bool,
}

impl Response {
    pub fn succeeded(self) -> bool {
        self.is_success() && !self.wrong
    }

    fn is_success(self) -> bool {
        (200..300).contains(&self.status)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not an HTTP/1.1 response with a content-length")]
pub struct Malformed;

#[derive(Debug, Clone, Copy)]
struct Head {
    response: Response,
    body_bytes: usize,
}

/// Accepts pieces of any size. Expects one response at a time, since requests are not pipelined.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The beginning of an incomplete head.
    partial_head: Vec<u8>,
    head: Option<Head>,
    /// Bytes of the body that have not arrived yet.
    body_left: usize,
    error_body: Vec<u8>,
    /// The body of a successful response, if `has_expected`.
    expected: Vec<u8>,
    has_expected: bool,
}

impl Decoder {
    /// Prepares for the next response.
    pub fn reset(&mut self) {
        self.partial_head.clear();
        self.head = None;
        self.body_left = 0;
        self.error_body.clear();
        self.has_expected = false;
    }

    /// Sets the expected body of the next successful response. `write` must replace the content of the buffer.
    pub fn expect(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.expected);
        self.has_expected = true;
    }

    /// Returns the response with its last byte.
    ///
    /// # Errors
    /// [`Malformed`] for anything but one response with a known length.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<Response>, Malformed> {
        let mut body = bytes;
        if self.head.is_none() {
            let Some((head, used)) = self.push_head(bytes)? else { return Ok(None) };
            self.head = Some(head);
            self.body_left = head.body_bytes;
            body = &bytes[used..];
        }
        let Some(head) = &mut self.head else { return Ok(None) };
        let at = head.body_bytes - self.body_left;
        self.body_left = self.body_left.checked_sub(body.len()).ok_or(Malformed)?;
        if head.response.is_success() {
            if self.has_expected {
                let same = self.expected.get(at..at + body.len()) == Some(body);
                head.response.wrong |= !same || head.body_bytes != self.expected.len();
            }
        } else {
            let room = ERROR_BODY_BYTES_MAX - self.error_body.len();
            self.error_body.extend_from_slice(&body[..body.len().min(room)]);
        }
        Ok((self.body_left == 0).then_some(head.response))
    }

    /// Returns the head and how many of `bytes` belong to it.
    fn push_head(&mut self, bytes: &[u8]) -> Result<Option<(Head, usize)>, Malformed> {
        if self.partial_head.is_empty() {
            // Avoids a copy in the usual case that the whole head is in one piece.
            if let Some((head, length)) = parse_head(bytes)? {
                return Ok(Some((head, length)));
            }
        }
        let before = self.partial_head.len();
        self.partial_head.extend_from_slice(bytes);
        match parse_head(&self.partial_head)? {
            Some((head, length)) => {
                self.partial_head.clear();
                Ok(Some((head, length - before)))
            }
            None if self.partial_head.len() > HEAD_BYTES_MAX => Err(Malformed),
            None => Ok(None),
        }
    }

    /// The name of the error: `wrong_value`, the `code` of the problem document, or the status.
    pub fn error_code(&self, response: Response) -> String {
        if response.wrong {
            return "wrong_value".to_owned();
        }
        let code = serde_json::from_slice::<Value>(&self.error_body).ok().and_then(|problem| {
            let code = problem.get("code")?.as_str()?;
            let known = !code.is_empty()
                && code.len() <= CODE_BYTES_MAX
                && code.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
            known.then(|| code.to_owned())
        });
        code.unwrap_or_else(|| format!("http_{}", response.status))
    }
}

/// The head and its length, or `None` if it is incomplete.
fn parse_head(bytes: &[u8]) -> Result<Option<(Head, usize)>, Malformed> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) = head.parse(bytes).map_err(|_| Malformed)? else {
        return Ok(None);
    };
    let (Some(1), Some(status)) = (head.version, head.code) else { return Err(Malformed) };
    let header = |name| head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    let body_bytes = match header("content-length") {
        Some(header) => parse_number(header.value)?,
        None if status == 204 || status == 304 => 0,
        None => return Err(Malformed),
    };
    let closes = header("connection").is_some_and(|header| header.value.eq_ignore_ascii_case(b"close"));
    Ok(Some((Head { response: Response { status, closes, wrong: false }, body_bytes }, length)))
}

fn parse_number(digits: &[u8]) -> Result<usize, Malformed> {
    std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: &[u8] = b"HTTP/1.1 200 OK\r\nVault-Node: n\r\nContent-Length: 16\r\n\r\n{\"revision\":123}";
    const REFUSED: &[u8] = b"HTTP/1.1 429 Too Many Requests\r\nretry-after: 1\r\ncontent-length:21\r\n\
        Connection: close\r\n\r\n{\"code\":\"overloaded\"}";

    #[test]
    fn pieces_of_any_size_give_the_same_response() {
        for (bytes, response, code) in [
            (OK, Response { status: 200, closes: false, wrong: false }, "http_200"),
            (REFUSED, Response { status: 429, closes: true, wrong: false }, "overloaded"),
        ] {
            for cut in 0..bytes.len() {
                let mut decoder = Decoder::default();
                for _ in 0..2 {
                    decoder.reset();
                    assert_eq!(decoder.push(&bytes[..cut]), Ok(None), "cut at {cut}");
                    assert_eq!(decoder.push(&bytes[cut..]), Ok(Some(response)), "cut at {cut}");
                    assert_eq!(decoder.error_code(response), code, "cut at {cut}");
                }
            }
            let mut decoder = Decoder::default();
            let (last, rest) = bytes.split_last().expect("not empty");
            for byte in rest {
                assert_eq!(decoder.push(&[*byte]), Ok(None));
            }
            assert_eq!(decoder.push(&[*last]), Ok(Some(response)));
        }
    }

    /// So are bytes after a response.
    #[test]
    fn malformed_responses_are_refused() {
        for bytes in [
            &b"SSH-2.0-x\r\n"[..],
            b"HTTP/1.1 2x0 OK\r\n",
            b"HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nab",
        ] {
            assert_eq!(Decoder::default().push(bytes), Err(Malformed), "{}", bytes.escape_ascii());
        }
        let mut endless = Decoder::default();
        let line = [b'a'; 1024];
        assert_eq!(endless.push(b"HTTP/1.1 200 OK\r\n"), Ok(None));
        let refused = (0..=HEAD_BYTES_MAX / line.len()).any(|_| endless.push(&line).is_err());
        assert!(refused);
    }

    #[test]
    fn responses_without_a_body() {
        let push = |bytes: &[u8]| Decoder::default().push(bytes);
        let response = |status| Ok(Some(Response { status, closes: false, wrong: false }));
        assert_eq!(push(b"HTTP/1.1 204 No Content\r\n\r\n"), response(204));
        assert_eq!(push(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"), response(200));
    }

    #[test]
    fn only_the_expected_body_is_a_success() {
        let code = |bytes: &[u8], expected: &str, cut: usize| {
            let mut decoder = Decoder::default();
            decoder.expect(|out| out.extend_from_slice(expected.as_bytes()));
            assert_eq!(decoder.push(&bytes[..cut]), Ok(None));
            let response = decoder.push(&bytes[cut..]).expect("a response").expect("all of it");
            (response.succeeded(), decoder.error_code(response))
        };
        for cut in 0..OK.len() {
            assert!(code(OK, "{\"revision\":123}", cut).0, "cut at {cut}");
            for other in ["{\"revision\":124}", "{\"revision\":12}", "{\"revision\":123}\n", ""] {
                assert_eq!(code(OK, other, cut), (false, "wrong_value".into()), "cut at {cut}");
            }
        }
        assert_eq!(code(REFUSED, "", 0), (false, "overloaded".into()));
        let empty = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        assert!(code(empty, "", 0).0 && !code(empty, "v", 0).0);
    }

    #[test]
    fn errors_without_a_valid_code_are_named_by_their_status() {
        let body = |text: &str| {
            let mut decoder = Decoder::default();
            let head = format!("HTTP/1.1 503 x\r\ncontent-length: {}\r\n\r\n", text.len());
            decoder.push(head.as_bytes()).expect("a head");
            let response = decoder.push(text.as_bytes()).expect("a body").expect("all of it");
            assert!(decoder.error_body.len() <= ERROR_BODY_BYTES_MAX);
            decoder.error_code(response)
        };
        assert_eq!(body("{\"code\":\"no_leader\",\"status\":503}"), "no_leader");
        for other in ["{\"code\":14}", "{\"code\":\"\"}", "{\"code\":\"a b\"}", "busy", "{}"] {
            assert_eq!(body(other), "http_503", "{other}");
        }
        assert_eq!(body(&"x".repeat(3 * ERROR_BODY_BYTES_MAX)), "http_503");
    }
}
