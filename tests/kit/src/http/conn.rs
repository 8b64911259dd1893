//! One connection, which reads the parts of an answer when it is told to. A test may write any bytes to it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use rustls::ClientConnection;

use super::access::Access;
use super::request::encode_head;
use super::response::Response;
use super::stream::Stream;

/// A test that waits longer for one read or write has failed.
const STEP_LIMIT: Duration = Duration::from_secs(20);
const HEAD_BYTES_MAX: u64 = 64 * 1024;
const HEADERS_MAX: usize = 64;

pub struct Conn {
    reader: BufReader<Stream>,
    pub(super) token: String,
}

impl Conn {
    /// Without `access`, the connection has no TLS.
    pub fn open(address: SocketAddr, access: Option<Access>) -> Self {
        Self::on(TcpStream::connect(address).unwrap(), access).unwrap()
    }

    /// Sends nothing yet.
    pub(super) fn on(tcp: TcpStream, access: Option<Access>) -> io::Result<Self> {
        tcp.set_read_timeout(Some(STEP_LIMIT))?;
        tcp.set_write_timeout(Some(STEP_LIMIT))?;
        tcp.set_nodelay(true)?;
        let name = "localhost".try_into().unwrap();
        let tls = access.as_ref().map(|access| ClientConnection::new(access.tls.clone(), name).unwrap());
        let token = access.map(|access| access.token).unwrap_or_default();
        Ok(Self { reader: BufReader::new(Stream { tcp, tls, deadline: None }), token })
    }

    /// `head` holds further header lines, each ending in CRLF.
    pub fn send(&mut self, method: &str, target: &str, head: &str, body: Option<&[u8]>) {
        let head = encode_head(method, target, &self.token, body.map(<[u8]>::len), head);
        self.write_all(&[head.as_bytes(), body.unwrap_or_default()].concat()).unwrap();
    }

    /// With `head_only` it reads no body: for answers to `HEAD`, and for chunked ones.
    pub fn read(&mut self, head_only: bool) -> Response {
        let mut response = self.read_head().unwrap();
        if !head_only && response.status != 304 {
            self.read_body(&mut response);
        }
        response
    }

    /// Panics if the answer has no `Content-Length`.
    pub fn read_body(&mut self, response: &mut Response) {
        response.body =
            self.read_exactly(response.header("content-length").unwrap().parse().unwrap()).unwrap();
    }

    /// For a server that may close the connection first.
    pub fn status_of(&mut self, target: &str) -> io::Result<u16> {
        let head = encode_head("GET", target, &self.token, None, "");
        self.write_all(head.as_bytes())?;
        Ok(self.read_head()?.status)
    }

    pub fn call(&mut self, method: &str, target: &str, head: &str, body: Option<&[u8]>) -> Response {
        self.send(method, target, head, body);
        self.read(method == "HEAD")
    }

    /// Tells the server that no more comes, but still reads.
    pub fn close_sending(&mut self) {
        if let Some(tls) = &mut self.stream().tls {
            tls.send_close_notify();
            self.flush().unwrap();
        }
        self.stream().tcp.shutdown(Shutdown::Write).unwrap();
    }

    /// Whether an answer, or the end of the connection, has arrived. It does not work with TLS, which sends messages of its own.
    pub fn is_answered(&mut self) -> bool {
        assert!(self.stream().tls.is_none());
        self.peek().is_ok()
    }

    /// Waits for the server to close the connection; false if it sends anything first, or does not close it in time.
    pub fn is_closed(&mut self) -> bool {
        match self.reader.read(&mut [0]) {
            Ok(received) => received == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    pub(super) fn stream(&mut self) -> &mut Stream {
        self.reader.get_mut()
    }

    /// Fails with `WouldBlock` if the connection is open and nothing has arrived.
    pub(super) fn peek(&self) -> io::Result<()> {
        if !self.reader.buffer().is_empty() {
            return Ok(());
        }
        let tcp = &self.reader.get_ref().tcp;
        tcp.set_nonblocking(true)?;
        let peeked = tcp.peek(&mut [0]);
        tcp.set_nonblocking(false)?;
        peeked.map(drop)
    }

    /// Skips `100 Continue`.
    pub(super) fn read_head(&mut self) -> io::Result<Response> {
        let mut bytes = Vec::new();
        let mut limited = self.reader.by_ref().take(HEAD_BYTES_MAX);
        while !bytes.ends_with(b"\r\n\r\n") {
            if limited.read_until(b'\n', &mut bytes)? == 0 {
                return Err(io::Error::other(format!("no complete answer: \"{}\"", bytes.escape_ascii())));
            }
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        if head.parse(&bytes) != Ok(httparse::Status::Complete(bytes.len())) {
            return Err(io::Error::other(format!("not an HTTP answer: \"{}\"", bytes.escape_ascii())));
        }
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers =
            head.headers.iter().map(|header| (header.name.to_ascii_lowercase(), text(header.value)));
        match head.code.unwrap() {
            100 => self.read_head(),
            status => Ok(Response { status, headers: headers.collect(), body: Vec::new() }),
        }
    }

    /// Returns `None` at the end of the body. Nodes send no trailers.
    pub(super) fn read_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut size = String::new();
        self.reader.read_line(&mut size)?;
        let size = usize::from_str_radix(size.trim_end(), 16)
            .map_err(|_| io::Error::other(format!("not the size of a chunk: {size:?}")))?;
        let chunk = self.read_exactly(size)?;
        assert_eq!(self.read_exactly(2)?, b"\r\n");
        Ok((size > 0).then_some(chunk))
    }

    pub(super) fn read_exactly(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.reader.read_exact(&mut bytes).map(|()| bytes)
    }

    pub(super) fn read_rest(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.reader.read_to_end(&mut bytes).map(|_| bytes)
    }
}

impl Write for Conn {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream().flush()
    }
}

/// A chunked answer, read chunk by chunk.
pub struct Chunks {
    pub head: Response,
    conn: Conn,
}

impl Chunks {
    /// Sends a `GET` and reads the head of its answer.
    pub fn get(mut conn: Conn, target: &str, head: &str) -> Self {
        conn.send("GET", target, head, None);
        let head = conn.read(true);
        assert_eq!((head.status, head.header("transfer-encoding")), (200, Some("chunked")), "{head:?}");
        assert_eq!(head.header("content-length"), None);
        head.check_common_headers();
        Self { head, conn }
    }

    /// The next chunk, or `None` at the end of the body.
    ///
    /// # Errors
    /// If the answer is cut off.
    #[expect(clippy::should_implement_trait, reason = "an iterator would put the error inside of the option")]
    pub fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.conn.read_chunk()
    }

    /// The next chunk as text, or nothing at the end of the body.
    pub fn text(&mut self) -> String {
        String::from_utf8(self.next().unwrap().unwrap_or_default()).unwrap()
    }

    /// The connection, once the body has been read.
    pub fn into_conn(self) -> Conn {
        assert!(self.conn.reader.buffer().is_empty());
        self.conn
    }
}
