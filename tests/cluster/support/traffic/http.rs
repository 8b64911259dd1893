//! A small blocking HTTP/1.1 client with keep-alive and support for binary data. Each request has one deadline for
//! all its steps.
//!
//! Errors distinguish requests that were not sent ([`Failure::NotSent`]) from lost responses ([`Failure::Lost`]).

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use httparse::Status;
use serde_json::Value;

use super::access::{self, Access};
use super::stream::Stream;

/// Default time limit for a response.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(12);
/// Time limit for a connection on loopback.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// Maximum size of the response headers, in bytes.
const HEAD_BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Nothing was sent.
    NotSent(String),
    /// At least a part was sent, so the server may have processed the request.
    Lost(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::NotSent(reason) => write!(f, "not sent: {reason}"),
            Failure::Lost(reason) => write!(f, "answer lost: {reason}"),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    /// Path and query, already encoded.
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub limit: Duration,
}

impl Request {
    pub fn new(method: &str, target: impl Into<String>) -> Self {
        Self {
            method: method.into(),
            target: target.into(),
            headers: Vec::new(),
            body: Vec::new(),
            limit: ANSWER_LIMIT,
        }
    }

    pub fn get(target: impl Into<String>) -> Self {
        Self::new("GET", target)
    }

    pub fn put(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Self {
        Self::new("PUT", target).body(body)
    }

    /// Uses the content type of a form, like curl's `-d`.
    pub fn post(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Self {
        Self::new("POST", target).body(body).header("Content-Type", "application/x-www-form-urlencoded")
    }

    pub fn delete(target: impl Into<String>) -> Self {
        Self::new("DELETE", target)
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// The encoded request.
    pub fn wire(&self) -> Vec<u8> {
        let mut out = format!("{} {} HTTP/1.1\r\nHost: localhost\r\n", self.method, self.target).into_bytes();
        for (name, value) in &self.headers {
            out.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
        }
        let chunked = self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("transfer-encoding"));
        if !chunked && (!self.body.is_empty() || matches!(self.method.as_str(), "PUT" | "POST")) {
            out.extend_from_slice(format!("Content-Length: {}\r\n", self.body.len()).as_bytes());
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(&self.body);
        out
    }
}

#[derive(Debug, Clone)]
pub struct Response {
    pub status: u16,
    /// In the order of arrival, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON; panics with the body if it is invalid.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("not JSON ({error}): {} {:?}", self.status, self.text()))
    }

    /// The `code` of an error; empty if there is none.
    pub fn code(&self) -> String {
        self.field("code")
    }

    /// The `applied` of an error; empty if there is none.
    pub fn applied(&self) -> String {
        self.field("applied")
    }

    fn field(&self, name: &str) -> String {
        serde_json::from_slice::<Value>(&self.body)
            .ok()
            .and_then(|json| json.get(name)?.as_str().map(str::to_owned))
            .unwrap_or_default()
    }
}

/// A client for one port. It reuses its connection until the server closes it. It signs in to a node of a secure cluster.
pub struct Client {
    address: SocketAddr,
    access: Option<Access>,
    stream: Option<Stream>,
}

impl Client {
    pub fn new(port: u16) -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self { address, access: access::of_port(port), stream: None }
    }

    /// Sends a request and reads the response.
    ///
    /// # Errors
    /// [`Failure`], which says whether the request may have been processed.
    pub fn send(&mut self, request: &Request) -> Result<Response, Failure> {
        let end = Instant::now() + request.limit;
        if self.stream.as_ref().is_some_and(|stream| closed_by_peer(stream.socket())) {
            self.stream = None;
        }
        self.connect()?;
        let wire = self.wire(request);
        let stream = self.stream.as_mut().expect("connected just now");
        let sent = send_all(stream, &wire, end);
        // A server may respond and close the connection before it has read the whole body.
        let answer = read_response(stream, request.method == "HEAD", end);
        match (answer, sent) {
            (Ok((response, keep)), sent) => {
                if !keep || sent.is_err() {
                    self.stream = None;
                }
                Ok(response)
            }
            (Err(error), sent) => {
                self.stream = None;
                let error = sent.err().unwrap_or(error);
                Err(Failure::Lost(format!("{} {}: {error}", request.method, request.target)))
            }
        }
    }

    /// Opens the connection now.
    ///
    /// # Errors
    /// [`Failure::NotSent`].
    pub fn connect(&mut self) -> Result<(), Failure> {
        if self.stream.is_none() {
            let stream = TcpStream::connect_timeout(&self.address, CONNECT_LIMIT)
                .map_err(|error| Failure::NotSent(format!("{}: {error}", self.address)))?;
            stream.set_nodelay(true).map_err(|error| Failure::NotSent(error.to_string()))?;
            self.stream = Some(Stream::new(stream, self.access.as_ref()));
        }
        Ok(())
    }

    fn wire(&self, request: &Request) -> Vec<u8> {
        let mut wire = request.wire();
        let has_token = request.headers.iter().any(|(name, _)| name == "Authorization");
        if let Some(access) = self.access.as_ref().filter(|_| !has_token) {
            let first_header = wire.iter().position(|byte| *byte == b'\n').expect("a request line") + 1;
            let header = format!("Authorization: Bearer {}\r\n", access.token);
            wire.splice(first_header..first_header, header.into_bytes());
        }
        wire
    }

    /// Sends a request without reading its response; see [`Client::receive`].
    ///
    /// # Errors
    /// [`Failure`], which says whether the request may have been processed.
    pub fn send_only(&mut self, request: &Request) -> Result<(), Failure> {
        self.connect()?;
        let wire = self.wire(request);
        let stream = self.stream.as_mut().expect("connected just now");
        send_all(stream, &wire, Instant::now() + request.limit)
            .map_err(|error| Failure::Lost(error.to_string()))
    }

    /// Reads the response to an earlier [`Client::send_only`].
    ///
    /// # Errors
    /// [`Failure::Lost`].
    pub fn receive(&mut self, limit: Duration) -> Result<Response, Failure> {
        let stream = self.stream.as_mut().ok_or_else(|| Failure::Lost("no connection".into()))?;
        match read_response(stream, false, Instant::now() + limit) {
            Ok((response, keep)) => {
                if !keep {
                    self.stream = None;
                }
                Ok(response)
            }
            Err(error) => {
                self.stream = None;
                Err(Failure::Lost(error.to_string()))
            }
        }
    }
}

/// Sends one request on a new connection.
///
/// # Errors
/// As [`Client::send`].
pub fn send(port: u16, request: &Request) -> Result<Response, Failure> {
    Client::new(port).send(request)
}

/// Whether an idle connection was closed or has unexpected data.
fn closed_by_peer(stream: &TcpStream) -> bool {
    if stream.set_nonblocking(true).is_err() {
        return true;
    }
    let quiet = matches!(stream.peek(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock);
    stream.set_nonblocking(false).is_err() || !quiet
}

fn remaining(end: Instant) -> io::Result<Duration> {
    let left = end.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err(io::Error::new(io::ErrorKind::TimedOut, "no answer before the limit"));
    }
    Ok(left)
}

fn send_all(stream: &mut Stream, bytes: &[u8], end: Instant) -> io::Result<()> {
    let limit = Some(remaining(end)?);
    stream.socket().set_write_timeout(limit)?;
    // A handshake comes first.
    stream.socket().set_read_timeout(limit)?;
    stream.write_all(bytes)?;
    stream.flush()
}

/// Reads one response; also returns whether the connection can be reused.
fn read_response(stream: &mut Stream, head_only: bool, end: Instant) -> io::Result<(Response, bool)> {
    let mut reader = Reader { stream, buffer: Vec::new(), at: 0, end };
    loop {
        let mut response = reader.parse(parse_head)?;
        let status = response.status;
        if (100..200).contains(&status) {
            continue;
        }
        let close = response.header("connection").is_some_and(|v| v.eq_ignore_ascii_case("close"));
        if head_only || status == 204 || status == 304 {
            return Ok((response, !close));
        }
        if response.header("transfer-encoding").is_some_and(|v| v.eq_ignore_ascii_case("chunked")) {
            response.body = read_chunked(&mut reader)?;
        } else if let Some(length) = response.header("content-length") {
            let length = length.parse().map_err(|_| invalid(format!("content-length {length:?}")))?;
            response.body = reader.exactly(length)?;
        } else {
            response.body = reader.rest()?;
            return Ok((response, false));
        }
        return Ok((response, !close));
    }
}

/// A value and the number of its bytes.
type Parsed<T> = io::Result<Status<(usize, T)>>;

fn parse_head(bytes: &[u8]) -> Parsed<Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Status::Complete(length) = head.parse(bytes).map_err(invalid)? else { return Ok(Status::Partial) };
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let headers = head.headers.iter().map(|h| (h.name.to_ascii_lowercase(), text(h.value))).collect();
    Ok(Status::Complete((length, Response { status: head.code.unwrap(), headers, body: Vec::new() })))
}

/// Nodes send no trailers.
fn read_chunked(reader: &mut Reader<'_>) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let size = reader.parse(|bytes| httparse::parse_chunk_size(bytes).map_err(invalid))?;
        body.extend(reader.exactly(size as usize)?);
        if reader.exactly(2)? != b"\r\n" {
            return Err(invalid("a chunk without its end"));
        }
        if size == 0 {
            return Ok(body);
        }
    }
}

fn invalid(what: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not an HTTP answer: {what}"))
}

struct Reader<'a> {
    stream: &'a mut Stream,
    buffer: Vec<u8>,
    at: usize,
    end: Instant,
}

impl Reader<'_> {
    /// Reads more data; returns `false` at the end of the stream.
    fn fill(&mut self) -> io::Result<bool> {
        self.stream.socket().set_read_timeout(Some(remaining(self.end)?))?;
        let mut chunk = [0; 16 * 1024];
        let count = loop {
            match self.stream.read(&mut chunk) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => break other?,
            }
        };
        self.buffer.extend_from_slice(&chunk[..count]);
        Ok(count > 0)
    }

    /// Reads until `parse` has enough.
    fn parse<T>(&mut self, parse: impl Fn(&[u8]) -> Parsed<T>) -> io::Result<T> {
        loop {
            if let Status::Complete((length, value)) = parse(&self.buffer[self.at..])? {
                self.at += length;
                return Ok(value);
            }
            if self.buffer.len() - self.at > HEAD_BYTES_MAX {
                return Err(invalid("a head without an end"));
            }
            if !self.fill()? {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed before an answer"));
            }
        }
    }

    fn exactly(&mut self, count: usize) -> io::Result<Vec<u8>> {
        while self.buffer.len() - self.at < count {
            if !self.fill()? {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed within a body"));
            }
        }
        let bytes = self.buffer[self.at..self.at + count].to_vec();
        self.at += count;
        Ok(bytes)
    }

    fn rest(&mut self) -> io::Result<Vec<u8>> {
        while self.fill()? {}
        Ok(self.buffer.split_off(self.at))
    }
}
