//! A connection to a node, with or without TLS.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::access::{self, Access};

pub enum Stream {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Sends nothing yet.
    pub fn new(socket: TcpStream, access: Option<&Access>) -> Self {
        let Some(access) = access else { return Self::Plain(socket) };
        let name = ServerName::try_from("localhost").expect("a name");
        let tls = ClientConnection::new(access.tls.clone(), name).expect("a valid configuration");
        Self::Tls(Box::new(StreamOwned::new(tls, socket)))
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &stream.sock,
        }
    }
}

/// The certificate that the node of a secure cluster shows to new clients.
///
/// # Errors
/// If the node cannot be reached, or its certificate is not valid.
pub fn certificate_of(port: u16) -> io::Result<Vec<u8>> {
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    let Stream::Tls(mut stream) = Stream::new(socket, access::of_port(port).as_ref()) else {
        return Err(io::Error::other("it does not use TLS"));
    };
    let StreamOwned { conn, sock } = &mut *stream;
    conn.complete_io(sock)?;
    Ok(conn.peer_certificates().expect("after the handshake")[0].to_vec())
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}
