//! Checks that a port finds the end of each HTTP/1.1 request, or refuses it. If a proxy and a node disagree on that end, the body of one
//! client runs as the request of another. The cases are the kinds of faults in the changelogs of actix-http and hyper.

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::conn::Conn;
use crate::fake_node::FakeNode;

/// More than the sockets of both sides can hold.
const UNREAD_BYTES_MAX: usize = 64 << 20;
/// A pause of the node can end the check too early, but cannot fail it.
const BLOCKED_AFTER: Duration = Duration::from_millis(300);
const CHUNKED: &str = "Transfer-Encoding: chunked\r\n";

/// A port without TLS.
pub struct Port<'a> {
    pub address: SocketAddr,
    pub fake: &'a FakeNode,
    /// Returns the method with the target, and the body, that set a key to a value.
    pub put: fn(&str, &str) -> (String, String),
}

impl Port<'_> {
    /// `head` holds further header lines, each ending in CRLF.
    fn sized_put(&self, key: &str, value: &str, head: &str) -> String {
        let (line, body) = (self.put)(key, value);
        format!("{line} HTTP/1.1\r\nHost: localhost\r\n{head}Content-Length: {}\r\n\r\n{body}", body.len())
    }

    /// In `chunks`, `SIZE` and `DATA` stand for the size and the bytes of the whole body.
    fn chunked_put(&self, key: &str, chunks: &str) -> String {
        let (line, body) = (self.put)(key, "1");
        let chunks = chunks.replace("SIZE", &format!("{:x}", body.len())).replace("DATA", &body);
        format!("{line} HTTP/1.1\r\nHost: localhost\r\n{CHUNKED}\r\n{chunks}")
    }

    fn send(&self, requests: &str) -> Conn {
        let mut conn = Conn::open(self.address, None);
        // The node may refuse a request, and close the connection, before all of it is sent.
        drop(conn.write_all(requests.as_bytes()));
        conn
    }

    fn assert_value(&self, key: &str, value: Option<&str>, case: &str) {
        assert_eq!(self.fake.value(key.as_bytes()).as_deref(), value.map(str::as_bytes), "{key}: {case:.80}");
    }

    /// The request is refused, and nothing behind it runs. `SIZE` and `DATA` stand for the size and the bytes of the body.
    pub fn assert_chunks_refused(&self, chunks: &str) {
        let case = format!("{chunks:?}");
        // If the head of the second request is taken for trailers, its body is the next request.
        let inner = self.sized_put("inner", "1", "");
        let (line, _) = (self.put)("second", "1");
        let second =
            format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{inner}", inner.len());
        let mut conn = self.send(&(self.chunked_put("first", chunks) + &second));
        assert_eq!(conn.read(false).status, 400, "{case:.80}");
        assert!(conn.is_closed(), "{case:.80}");
        for key in ["first", "second", "inner"] {
            self.assert_value(key, None, &case);
        }
    }

    pub fn assert_bare_line_feeds_refused(&self) {
        for chunks in [
            "SIZE\r\nDATA\r\n0\r\n\n",
            "SIZE\r\nDATA\r\n0\r\nX\n",
            "SIZE\r\nDATA\r\n0\r\nX: 1\n\r\n",
            "SIZE\r\nDATA\r\n0\r\nX: 1\r\n\n",
            "SIZE\r\nDATA\r\n0\n\r\n",
            "SIZE\r\nDATA\n0\r\n\r\n",
            "SIZE\nDATA\r\n0\r\n\r\n",
            "SIZE;a\nb\r\nDATA\r\n0\r\n\r\n",
            "SIZE;a=\"\n\"\r\nDATA\r\n0\r\n\r\n",
        ] {
            self.assert_chunks_refused(chunks);
        }
    }

    /// These bytes count against no limit of a body.
    pub fn assert_endless_framing_refused(&self) {
        let long = "x".repeat(20 << 10);
        self.assert_chunks_refused(&format!("SIZE;{long}\r\nDATA\r\n0\r\n\r\n"));
        self.assert_chunks_refused(&format!("SIZE\r\nDATA\r\n0\r\nX: {long}\r\n\r\n"));
        let padded_chunks = format!("1;{}\r\n \r\n", "x".repeat(1 << 10)).repeat(20);
        self.assert_chunks_refused(&format!("{padded_chunks}SIZE\r\nDATA\r\n0\r\n\r\n"));
    }

    pub fn assert_extensions_and_trailers_ignored(&self) {
        let chunks = "SIZE;a=1;b=\"x\\\";y\"\r\nDATA\r\n0;c\r\nX-Sum: 1\r\n\r\n";
        let mut conn = self.send(&(self.chunked_put("first", chunks) + &self.sized_put("second", "2", "")));
        assert_eq!([conn.read(false).status, conn.read(false).status], [200; 2]);
        self.assert_value("first", Some("1"), chunks);
        self.assert_value("second", Some("2"), chunks);
    }

    pub fn assert_length_holds_beside_an_upgrade(&self) {
        let inner = self.sized_put("inner", "1", "");
        let offers =
            [("alone", "Upgrade: websocket\r\n"), ("both", "Connection: Upgrade\r\nUpgrade: websocket\r\n")];
        for (key, offer) in offers {
            let mut conn = self.send(&self.sized_put(key, &inner, offer));
            assert_eq!(conn.read(false).status, 200, "{offer}");
            self.assert_value(key, Some(&inner), offer);
            self.assert_value("inner", None, offer);
        }
    }

    /// The crate `http` holds names of up to 65,535 bytes.
    pub fn assert_long_header_names_refused(&self) {
        for length in [65_536, 100_000] {
            let mut conn = self.send(&self.sized_put("a", "1", &format!("{}: 1\r\n", "x".repeat(length))));
            let status = conn.read(false).status;
            assert!(matches!(status, 400 | 431), "{length}: {status}");
            self.assert_value("a", None, "a long name");
        }
    }

    /// A client repeats `request` and reads nothing, so the node must stop reading, too. Returns the status of the first response.
    pub fn assert_unread_answers_stop_the_reading(&self, request: &str) -> u16 {
        let mut tcp = TcpStream::connect(self.address).unwrap();
        tcp.set_write_timeout(Some(BLOCKED_AFTER)).unwrap();
        let requests = request.repeat(1_000);
        let error =
            (0..UNREAD_BYTES_MAX / requests.len()).find_map(|_| tcp.write_all(requests.as_bytes()).err());
        assert_eq!(error.expect("the node stops reading").kind(), ErrorKind::WouldBlock);
        Conn::on(tcp, None).unwrap().read(true).status
    }
}
