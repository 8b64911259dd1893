//! Ports for the nodes of this process. No port is used twice, and none is from the kernel's range for outgoing
//! connections: while a node is down, such a connection could take its port, and a client could even connect to
//! itself.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Mutex;

use rustix::net::{bind, socket_with, sockopt, AddressFamily, SocketFlags, SocketType};

/// Lowest port to use.
const FIRST: u16 = 14_000;
/// Maximum number of attempts to find a free port.
const ATTEMPTS_MAX: usize = 10_000;

static NEXT: Mutex<Option<u16>> = Mutex::new(None);

/// End of the port range (exclusive), where the kernel's own range begins.
fn end() -> u16 {
    fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .filter(|first: &u16| *first > FIRST + 1_000)
        .unwrap_or(32_768)
}

/// The probe must not listen. A child that another thread is starting has a copy of each socket until its `exec`, and a listening copy
/// would keep the port from its user. A copy that is only bound does not, because both sockets have `SO_REUSEADDR`.
fn is_free(port: u16) -> bool {
    let probe =
        socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).expect("a socket");
    sockopt::set_socket_reuseaddr(&probe, true).expect("every system has this option");
    bind(&probe, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).is_ok()
}

/// Returns an unused loopback port.
pub fn free() -> u16 {
    let mut next = NEXT.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let span = u32::from(end() - FIRST);
    for _ in 0..ATTEMPTS_MAX {
        // Concurrent processes start at different ports.
        let port = next.unwrap_or_else(|| FIRST + (std::process::id().wrapping_mul(97) % span) as u16);
        *next = Some(if port + 1 >= end() { FIRST } else { port + 1 });
        if is_free(port) {
            return port;
        }
    }
    panic!("no free port on loopback");
}
