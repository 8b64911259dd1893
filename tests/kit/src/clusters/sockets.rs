//! Real connections on loopback. The nodes keep the names that they have in a network of pipes.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;

use futures::future::BoxFuture;
use vaultdb_consensus::transport::{Accept, Connection, Dial, Tcp, TcpAccept};

#[derive(Default)]
pub struct Sockets(Mutex<HashMap<String, SocketAddr>>);

impl Sockets {
    pub fn listen(&self, name: &str) -> Box<dyn Accept> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        self.0.lock().unwrap().insert(name.to_owned(), listener.local_addr().unwrap());
        Box::new(TcpAccept::new([listener]))
    }

    pub fn resolve(&self, name: &str) -> io::Result<SocketAddr> {
        self.0.lock().unwrap().get(name).copied().ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
    }
}

impl Dial for Sockets {
    fn dial<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { Tcp::default().dial(&self.resolve(name)?.to_string()).await })
    }
}
