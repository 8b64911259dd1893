//! One connection: its state, the request in flight, and the incoming response. The socket never blocks.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream as BlockingStream, ToSocketAddrs};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use vaultdb_kv::Backoff;

use crate::access::{Access, Socket};
use crate::keys::Keys;
use crate::plan::{Ack, Operation, Plan};
use crate::request::Request;
use crate::response::{Decoder, Response};
use crate::values::{value_text, Values};

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A pause follows each error, and doubles with further ones in a row.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Connects again at `until`.
    Disconnected {
        until: Instant,
    },
    Connecting {
        until: Instant,
    },
    /// Connected, without a request.
    Idle,
    /// Latency counts from `started`. The request times out at `until`.
    Busy {
        started: Instant,
        until: Instant,
    },
    /// Connected, but the server asked for fewer requests.
    Paused {
        until: Instant,
    },
}

pub struct Connection {
    address: SocketAddr,
    endpoint: String,
    access: Access,
    stream: Option<Socket<TcpStream>>,
    pub state: State,
    decoder: Decoder,
    keys: Keys,
    values: Option<Rc<Values>>,
    operation: Operation,
    write: Request,
    read: Request,
    /// Which of the two is in flight.
    is_reading: bool,
    /// Bytes of the request that the kernel has accepted.
    sent: usize,
    backoff: Backoff,
}

impl Connection {
    /// Starts disconnected. `values`: the expected results of reads.
    pub fn new(
        (plan, access): (&Plan, &Access),
        addresses: &[SocketAddr],
        number: usize,
        values: Option<&Rc<Values>>,
    ) -> Self {
        let at = number % addresses.len();
        let headers = &access.headers(&plan.endpoints[at]);
        let value = value_text(plan.keys.seed ^ number as u64, plan.value_bytes);
        let ack = match plan.ack {
            Ack::Majority => "",
            Ack::Leader => "?ack=leader",
        };
        let consistency = plan.consistency.map(|level| format!("?consistency={level}")).unwrap_or_default();
        let write = match plan.operation {
            Operation::Incr => Request::incr(headers),
            Operation::Batch { pairs } => Request::batch(headers, ack, &value, pairs),
            _ => Request::put(headers, ack, &value),
        };
        Self {
            address: addresses[at],
            endpoint: plan.endpoints[at].clone(),
            access: access.clone(),
            stream: None,
            state: State::Disconnected { until: Instant::now() },
            decoder: Decoder::default(),
            keys: Keys::new(&plan.keys, number as u64),
            values: values.cloned(),
            operation: plan.operation,
            write,
            read: Request::get(headers, &consistency),
            is_reading: false,
            sent: 0,
            backoff: BACKOFF,
        }
    }

    pub fn connect(&mut self, registry: &Registry, token: Token, now: Instant) -> io::Result<()> {
        let mut stream = TcpStream::connect(self.address)?;
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        self.stream = Some(self.access.open(stream, &self.endpoint)?);
        self.state = State::Connecting { until: now + CONNECT_TIMEOUT };
        Ok(())
    }

    /// Returns whether the connection is established now.
    pub fn finish_connect(&mut self) -> io::Result<bool> {
        let socket = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
        let stream = socket.stream();
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        match stream.peer_addr() {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotConnected => return Ok(false),
            Err(error) => return Err(error),
        }
        // Every request is written at once: Nagle's algorithm would only add latency.
        stream.set_nodelay(true)?;
        let is_ready = socket.handshake()?;
        if is_ready {
            self.state = State::Idle;
        }
        Ok(is_ready)
    }

    /// Starts the next request.
    pub fn send(&mut self, started: Instant, until: Instant) -> io::Result<()> {
        self.is_reading = match self.operation {
            Operation::Get => true,
            Operation::Put | Operation::Incr | Operation::Batch { .. } => false,
            Operation::Mixed { read_percent } => self.keys.chance(read_percent),
        };
        let request = if self.is_reading { &mut self.read } else { &mut self.write };
        self.decoder.reset();
        match &self.values {
            None => request.set_keys(self.keys.draw_many(self.operation.pairs())),
            Some(values) => {
                let key = self.keys.draw();
                request.set_keys([key]);
                self.decoder.expect(|out| values.write(key, out));
            }
        }
        self.sent = 0;
        self.state = State::Busy { started, until };
        self.flush()
    }

    /// Writes what the kernel accepts of the request. The rest follows at the next event.
    pub fn flush(&mut self) -> io::Result<()> {
        let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
        let bytes = if self.is_reading { self.read.bytes() } else { self.write.bytes() };
        while self.sent < bytes.len() {
            match stream.write(&bytes[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        match stream.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            result => result,
        }
    }

    /// Reads all available bytes. `is_closed`: the event said that the server closed its side.
    pub fn receive(&mut self, buffer: &mut [u8], is_closed: bool) -> io::Result<Option<Response>> {
        let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
        let mut response = None;
        loop {
            let count = match stream.read(buffer) {
                // A response before the end counts.
                Ok(0) if response.is_some() => break,
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                // The same with TLS, if the server only closed the socket.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof && response.is_some() => break,
                Err(error) => return Err(error),
            };
            if response.is_some() || !matches!(self.state, State::Busy { .. }) {
                return Err(io::Error::new(ErrorKind::InvalidData, "a response without a request"));
            }
            let decoded = self.decoder.push(&buffer[..count]);
            response = decoded.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            // A read that did not fill the buffer has emptied the socket; later bytes cause another event
            // (epoll(7), questions 9 and 10). With TLS, more may have been decrypted.
            if count < buffer.len() && !is_closed && stream.is_plain() {
                break;
            }
        }
        Ok(response.map(|response| Response { closes: response.closes || is_closed, ..response }))
    }

    pub fn error_code(&self, response: Response) -> String {
        self.decoder.error_code(response)
    }

    pub fn reset_backoff(&mut self) {
        self.backoff.reset();
    }

    /// Sends nothing for a while.
    pub fn pause(&mut self, now: Instant) {
        self.state = State::Paused { until: now + self.backoff.next_pause() };
    }

    /// Connects again after a pause, or immediately if the end was `expected`.
    pub fn disconnect(&mut self, now: Instant, expected: bool) {
        self.stream = None;
        self.decoder.reset();
        let pause = if expected { Duration::ZERO } else { self.backoff.next_pause() };
        self.state = State::Disconnected { until: now + pause };
    }
}

/// Chooses an address for each endpoint: the first one that accepts connections, or the first of all.
///
/// # Errors
/// The last reason if no endpoint accepts connections.
pub fn resolve(endpoints: &[String]) -> Result<Vec<SocketAddr>, String> {
    let mut chosen = Vec::with_capacity(endpoints.len());
    let mut any_accepts = false;
    let mut reason = String::new();
    for endpoint in endpoints {
        let addresses: Vec<_> =
            endpoint.to_socket_addrs().map_err(|error| format!("{endpoint}: {error}"))?.collect();
        let first = *addresses.first().ok_or_else(|| format!("{endpoint}: it has no address"))?;
        let accepting = addresses.into_iter().find(|address| {
            let connected = BlockingStream::connect_timeout(address, CONNECT_TIMEOUT);
            connected.map_err(|error| reason = format!("{endpoint}: {error}")).is_ok()
        });
        any_accepts |= accepting.is_some();
        chosen.push(accepting.unwrap_or(first));
    }
    any_accepts.then_some(chosen).ok_or(reason)
}
