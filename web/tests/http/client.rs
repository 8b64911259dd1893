//! A client that sends exactly the bytes it is given and reads exactly one answer.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, Stream};

/// A test that waits longer for an answer has failed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const HEADERS_MAX: usize = 64;

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.headers.iter().filter(|(n, _)| n.eq_ignore_ascii_case(name));
        let first = found.next().map(|(_, value)| value.as_str());
        assert!(found.next().is_none(), "{name} appears twice in {self:?}");
        first
    }

    pub fn check_common_headers(&self) {
        assert_eq!(self.header("vault-node"), Some("node0"), "{self:?}");
        for name in ["vault-term", "vault-revision"] {
            let value = self.header(name).unwrap_or_else(|| panic!("no {name}: {self:?}"));
            assert!(value.parse::<u64>().is_ok(), "{name}: {value}");
        }
        assert_eq!(self.header("cache-control"), Some("no-store"));
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/json"));
        self.json()
    }

    /// Checks that the answer is this error, and what holds for every error.
    pub fn problem(&self, status: u16, code: &str) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let json = self.json();
        assert_eq!(json["code"], code, "{json}");
        assert_eq!(json["status"], status, "{json}");
        assert_eq!(json["type"], format!("urn:vaultdb:error:{code}"), "{json}");
        for field in ["title", "detail"] {
            assert!(json[field].as_str().is_some_and(|text| !text.is_empty()), "{json}");
        }
        let retry_ms = json.get("retry_after_ms").map(|ms| ms.as_u64().unwrap());
        let retry_s = self.header("retry-after").map(|s| s.parse::<u64>().unwrap());
        assert_eq!(retry_ms.map(|ms| ms.div_ceil(1_000)), retry_s, "{self:?}");
        assert_eq!(retry_ms.is_some(), matches!(status, 429 | 503), "{self:?}");
        json
    }
}

/// How a client of a secure server is recognised, and recognises it.
#[derive(Clone)]
pub struct Credentials {
    pub tls: Arc<ClientConfig>,
    /// Sent with each request if it is not empty.
    pub token: String,
}

pub struct Conn(pub Link);

/// Bytes to and from the server, over TCP or TLS.
pub struct Link {
    tcp: TcpStream,
    tls: Option<(ClientConnection, Credentials)>,
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.read(buffer),
            Some((tls, _)) => Stream::new(tls, &mut self.tcp).read(buffer),
        }
    }
}

impl Write for Link {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.write(bytes),
            Some((tls, _)) => Stream::new(tls, &mut self.tcp).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            None => self.tcp.flush(),
            Some((tls, _)) => Stream::new(tls, &mut self.tcp).flush(),
        }
    }
}

impl Conn {
    /// Without credentials, the connection has no TLS.
    pub fn open(addr: SocketAddr, credentials: Option<Credentials>) -> Self {
        let tcp = TcpStream::connect(addr).unwrap();
        tcp.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        tcp.set_write_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        tcp.set_nodelay(true).unwrap();
        let tls = credentials.map(|credentials| {
            let server = "localhost".try_into().unwrap();
            (ClientConnection::new(credentials.tls.clone(), server).unwrap(), credentials)
        });
        Self(Link { tcp, tls })
    }

    /// `head` holds further header lines, each ending in CRLF.
    pub fn send(&mut self, method: &str, target: &str, head: &str, body: Option<&[u8]>) {
        let length = body.map_or(String::new(), |body| format!("Content-Length: {}\r\n", body.len()));
        let token = self.0.tls.as_ref().map_or("", |(_, credentials)| &credentials.token);
        let token =
            if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
        let mut request =
            format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n{token}{length}{head}\r\n")
                .into_bytes();
        request.extend_from_slice(body.unwrap_or_default());
        self.0.write_all(&request).unwrap();
    }

    /// With `head_only` reads no body: for answers to `HEAD`, and for chunked ones.
    pub fn read(&mut self, head_only: bool) -> Answer {
        let mut bytes = Vec::new();
        let mut byte = [0];
        while !bytes.ends_with(b"\r\n\r\n") {
            self.0.read_exact(&mut byte).unwrap_or_else(|e| panic!("{e} after {}", bytes.escape_ascii()));
            bytes.push(byte[0]);
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        assert_eq!(
            head.parse(&bytes),
            Ok(httparse::Status::Complete(bytes.len())),
            "{}",
            bytes.escape_ascii()
        );
        let status = head.code.unwrap();
        if status == 100 {
            return self.read(head_only);
        }
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers =
            head.headers.iter().map(|header| (header.name.to_owned(), text(header.value))).collect();
        let mut answer = Answer { status, headers, body: Vec::new() };
        if head_only || status == 304 {
            return answer;
        }
        self.read_body(&mut answer);
        answer
    }

    pub fn read_body(&mut self, answer: &mut Answer) {
        let length: usize = answer.header("content-length").unwrap().parse().unwrap();
        answer.body.resize(length, 0);
        self.0.read_exact(&mut answer.body).unwrap();
    }

    pub fn call(&mut self, method: &str, target: &str, head: &str, body: Option<&[u8]>) -> Answer {
        self.send(method, target, head, body);
        self.read(method == "HEAD")
    }

    /// Tells the server that no more comes, but still reads.
    pub fn close_sending(&mut self) {
        if let Some((tls, _)) = &mut self.0.tls {
            tls.send_close_notify();
            self.0.flush().unwrap();
        }
        self.0.tcp.shutdown(Shutdown::Write).unwrap();
    }

    /// Whether an answer, or the end of the connection, has arrived. Only without TLS, which sends messages of its own.
    pub fn is_answered(&mut self) -> bool {
        assert!(self.0.tls.is_none());
        self.0.tcp.set_nonblocking(true).unwrap();
        let arrived = self.0.tcp.peek(&mut [0]).is_ok();
        self.0.tcp.set_nonblocking(false).unwrap();
        arrived
    }

    /// Waits for the server to close the connection; false if it sends anything first, or does not close it in time.
    pub fn is_closed(&mut self) -> bool {
        match self.0.read(&mut [0]) {
            Ok(received) => received == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }
}

/// A chunked answer, read chunk by chunk.
pub struct Chunks {
    pub head: Answer,
    reader: BufReader<Link>,
}

impl Chunks {
    /// Sends a `GET` and reads the head of its answer.
    pub fn get(mut conn: Conn, target: &str, head: &str) -> Self {
        conn.send("GET", target, head, None);
        let head = conn.read(true);
        assert_eq!((head.status, head.header("transfer-encoding")), (200, Some("chunked")), "{head:?}");
        assert_eq!(head.header("content-length"), None);
        head.check_common_headers();
        Self { head, reader: BufReader::new(conn.0) }
    }

    /// The next chunk, or `None` at the end of the body.
    ///
    /// # Errors
    /// If the answer is cut off.
    pub fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut size = String::new();
        self.reader.read_line(&mut size)?;
        let size = usize::from_str_radix(size.trim_end(), 16).map_err(io::Error::other)?;
        let mut chunk = vec![0; size + 2];
        self.reader.read_exact(&mut chunk)?;
        assert_eq!(chunk.split_off(size), b"\r\n");
        Ok((size > 0).then_some(chunk))
    }

    /// The next chunk as text, or nothing at the end of the body.
    pub fn text(&mut self) -> String {
        String::from_utf8(self.next().unwrap().unwrap_or_default()).unwrap()
    }

    /// The connection, once the body has been read.
    pub fn into_conn(self) -> Conn {
        assert!(self.reader.buffer().is_empty());
        Conn(self.reader.into_inner())
    }
}
