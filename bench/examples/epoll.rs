//! The least that an HTTP server can do: one thread that writes the same answer after each read, without parsing anything.
//! scripts/bench.sh uses it as the limit of the machine and the load generator.
//!
//! `epoll PORT BODY_BYTES`

use std::collections::HashMap;
use std::error::Error;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;

use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};

const LISTENER: Token = Token(usize::MAX);

fn main() -> Result<(), Box<dyn Error>> {
    let [port, bytes] = &std::env::args().skip(1).collect::<Vec<_>>()[..] else {
        return Err("usage: epoll PORT BODY_BYTES".into());
    };
    let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {bytes}\r\n\r\n{}", "x".repeat(bytes.parse()?));
    let mut listener = TcpListener::bind(([127, 0, 0, 1], port.parse()?).into())?;
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1024));
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let (mut clients, mut request) = (HashMap::new(), [0; 4096]);
    loop {
        poll.poll(&mut events, None)?;
        for event in &events {
            while let Some(Ok((mut client, _))) = (event.token() == LISTENER).then(|| listener.accept()) {
                let token = Token(usize::try_from(client.as_raw_fd())?);
                poll.registry().register(&mut client, token, Interest::READABLE)?;
                clients.insert(token, client);
            }
            let Some(client) = clients.get_mut(&event.token()) else { continue };
            match client.read(&mut request) {
                Ok(1..) if client.write_all(answer.as_bytes()).is_ok() => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                _ => drop(clients.remove(&event.token())),
            }
        }
    }
}
