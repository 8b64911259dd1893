//! A client with keep-alive. Each request has one deadline for all its steps.
//!
//! Errors distinguish requests that were not sent ([`Failure::NotSent`]) from lost responses ([`Failure::Lost`]).

use std::fmt;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::access::{self, Access};
use super::conn::Conn;
use super::request::Request;
use super::response::Response;
use super::stream::Stream;

/// Time limit for a connection on loopback.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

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

/// A client for one port. It reuses its connection until the server closes it. It signs in to a node of a secure cluster.
pub struct Client {
    address: SocketAddr,
    access: Option<Access>,
    conn: Option<Conn>,
}

impl Client {
    pub fn new(port: u16) -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self { address, access: access::of_port(port), conn: None }
    }

    /// Sends a request and reads the response.
    pub fn send(&mut self, request: &Request) -> Result<Response, Failure> {
        let deadline = Instant::now() + request.limit;
        self.conn = self.conn.take().filter(is_idle);
        self.connect()?;
        let sent = self.write(request, deadline);
        // A server may respond and close the connection before it has read the whole body.
        let response = self.read(request.method == "HEAD", deadline);
        if sent.is_err() {
            self.conn = None;
        }
        response.map_err(|error| {
            Failure::Lost(format!("{} {}: {}", request.method, request.target, sent.err().unwrap_or(error)))
        })
    }

    /// Opens the connection now.
    pub fn connect(&mut self) -> Result<(), Failure> {
        if self.conn.is_none() {
            let conn = TcpStream::connect_timeout(&self.address, CONNECT_LIMIT)
                .and_then(|tcp| Conn::on(tcp, self.access.clone()));
            self.conn = Some(conn.map_err(|error| Failure::NotSent(format!("{}: {error}", self.address)))?);
        }
        Ok(())
    }

    /// Sends a request without reading its response; see [`Client::receive`].
    pub fn send_only(&mut self, request: &Request) -> Result<(), Failure> {
        self.connect()?;
        self.write(request, Instant::now() + request.limit).map_err(|error| Failure::Lost(error.to_string()))
    }

    /// Reads the response to an earlier [`Client::send_only`].
    pub fn receive(&mut self, limit: Duration) -> Result<Response, Failure> {
        self.read(false, Instant::now() + limit).map_err(|error| Failure::Lost(error.to_string()))
    }

    fn write(&mut self, request: &Request, deadline: Instant) -> io::Result<()> {
        let conn = self.conn.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        conn.stream().deadline = Some(deadline);
        conn.write_all(&request.wire_with(&conn.token))?;
        conn.flush()
    }

    /// Keeps the connection only if it can be used again.
    fn read(&mut self, head_only: bool, deadline: Instant) -> io::Result<Response> {
        let mut conn = self.conn.take().ok_or(io::ErrorKind::NotConnected)?;
        conn.stream().deadline = Some(deadline);
        let mut response = conn.read_head()?;
        if !head_only && !matches!(response.status, 204 | 304) {
            if has_header(&response, "transfer-encoding", "chunked") {
                while let Some(chunk) = conn.read_chunk()? {
                    response.body.extend(chunk);
                }
            } else if let Some(length) = response.header("content-length") {
                response.body = conn.read_exactly(length.parse().map_err(io::Error::other)?)?;
            } else {
                return Ok(Response { body: conn.read_rest()?, ..response });
            }
        }
        if !has_header(&response, "connection", "close") {
            self.conn = Some(conn);
        }
        Ok(response)
    }
}

/// Sends one request on a new connection.
pub fn send(port: u16, request: &Request) -> Result<Response, Failure> {
    Client::new(port).send(request)
}

/// The certificate that the node of a secure cluster shows to new clients.
///
/// # Errors
/// If the node cannot be reached, or its certificate is not valid.
pub fn certificate_of(port: u16) -> io::Result<Vec<u8>> {
    let mut conn = Conn::on(TcpStream::connect((Ipv4Addr::LOCALHOST, port))?, access::of_port(port))?;
    let Stream { tcp, tls: Some(tls), .. } = conn.stream() else {
        return Err(io::Error::other("it does not use TLS"));
    };
    tls.complete_io(tcp)?;
    Ok(tls.peer_certificates().expect("after the handshake")[0].to_vec())
}

/// Whether the connection is still open, and has no unexpected data.
fn is_idle(conn: &Conn) -> bool {
    conn.peek().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn has_header(response: &Response, name: &str, value: &str) -> bool {
    response.header(name).is_some_and(|found| found.eq_ignore_ascii_case(value))
}
