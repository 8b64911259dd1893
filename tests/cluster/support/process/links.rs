//! Connections between nodes on one host that can be cut individually.
//!
//! Each node advertises the port of a proxy instead of its own. The proxy identifies the connecting node by the owner
//! of the socket (the kernel gives the inode, `/proc/<pid>/fd` the process). A cut link holds data back without
//! closing connections, like a lost route, and delivers them once it is restored.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use rustix::net::netlink::SOCK_DIAG;
use rustix::net::{socket_with, AddressFamily, SocketFlags, SocketType};

use super::ports;

/// Interval at which a cut link is checked, and time limit of one read.
const LOOK: Duration = Duration::from_millis(5);

#[derive(Clone, Default)]
pub struct Links {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Process ids of the running nodes.
    pids: Mutex<Vec<Option<u32>>>,
    /// Pairs (from, to) of nodes whose traffic is blocked in this direction.
    cut: Mutex<HashSet<(usize, usize)>>,
    /// Number of times that all connections were closed.
    breaks: AtomicU64,
    over: AtomicBool,
}

impl Links {
    /// Opens a proxy for each of the `targets`; returns the ports to advertise, in the same order.
    pub fn open(&self, targets: &[u16]) -> Vec<u16> {
        *lock(&self.shared.pids) = vec![None; targets.len()];
        targets.iter().enumerate().map(|(node, target)| self.proxy(node, *target)).collect()
    }

    pub fn set_pid(&self, node: usize, pid: Option<u32>) {
        if let Some(slot) = lock(&self.shared.pids).get_mut(node) {
            *slot = pid;
        }
    }

    /// Blocks both directions between `some` and `others`.
    pub fn cut(&self, some: &[usize], others: &[usize]) {
        let mut cut = lock(&self.shared.cut);
        for (a, b) in some.iter().flat_map(|a| others.iter().map(|b| (*a, *b))) {
            cut.extend([(a, b), (b, a)]);
        }
    }

    /// Blocks traffic from `some` to `others`, but not the other direction. New connections between them are blocked
    /// too.
    pub fn cut_one_way(&self, some: &[usize], others: &[usize]) {
        let mut cut = lock(&self.shared.cut);
        cut.extend(some.iter().flat_map(|a| others.iter().map(|b| (*a, *b))));
    }

    pub fn heal(&self) {
        lock(&self.shared.cut).clear();
    }

    /// Closes all current connections; new ones are possible.
    pub fn break_all(&self) {
        self.shared.breaks.fetch_add(1, Ordering::Relaxed);
    }

    fn proxy(&self, node: usize, target: u16) -> u16 {
        let port = ports::free();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("port was free just now");
        listener.set_nonblocking(true).expect("a listener");
        let shared = self.shared.clone();
        thread::spawn(move || {
            while !shared.over.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((dialler, _)) => shared.clone().carry(dialler, node, target),
                    Err(_) => thread::sleep(LOOK),
                }
            }
        });
        port
    }
}

impl Shared {
    /// Forwards one connection, with two threads.
    fn carry(self: Arc<Self>, dialler: TcpStream, node: usize, target: u16) {
        thread::spawn(move || {
            let link = self.who(&dialler).map(|from| (from, node));
            let back = link.map(|(from, node)| (node, from));
            while self.holds(link) || self.holds(back) {
                thread::sleep(LOOK);
            }
            // If the node does not listen, the connection is closed.
            let Ok(listener) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)) else { return };
            let (Ok(dialler_too), Ok(listener_too)) = (dialler.try_clone(), listener.try_clone()) else {
                return;
            };
            let shared = self.clone();
            thread::spawn(move || shared.pump(listener_too, dialler_too, back));
            self.pump(dialler, listener, link);
        });
    }

    fn pump(&self, mut from: TcpStream, mut to: TcpStream, link: Option<(usize, usize)>) {
        let mut chunk = [0; 64 * 1024];
        let breaks = self.breaks.load(Ordering::Relaxed);
        let timed = from.set_read_timeout(Some(LOOK * 4)).and(from.set_nonblocking(false));
        if timed.is_ok() && to.set_nodelay(true).is_ok() {
            while !self.over.load(Ordering::Relaxed) && self.breaks.load(Ordering::Relaxed) == breaks {
                let count = match from.read(&mut chunk) {
                    Ok(0) => break,
                    Ok(count) => count,
                    Err(error) if is_timeout(&error) => continue,
                    Err(_) => break,
                };
                while self.holds(link) {
                    thread::sleep(LOOK);
                }
                if to.write_all(&chunk[..count]).is_err() {
                    break;
                }
            }
        }
        // The other side may have closed the connection already.
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }

    fn holds(&self, link: Option<(usize, usize)>) -> bool {
        !self.over.load(Ordering::Relaxed) && link.is_some_and(|link| lock(&self.cut).contains(&link))
    }

    /// The node that opened the connection.
    fn who(&self, dialler: &TcpStream) -> Option<usize> {
        let inode = inode_of(dialler.peer_addr().ok()?.port(), dialler.local_addr().ok()?.port())?;
        let socket = format!("socket:[{inode}]");
        let pids = lock(&self.pids).clone();
        pids.iter().enumerate().find_map(|(node, pid)| {
            let entries = fs::read_dir(format!("/proc/{}/fd", (*pid)?)).ok()?;
            let owns = entries
                .flatten()
                .any(|entry| fs::read_link(entry.path()).is_ok_and(|to| to.as_os_str() == socket.as_str()));
            owns.then_some(node)
        })
    }
}

/// Inode of the loopback socket from port `local` to port `remote`, by `sock_diag(7)`.
///
/// `/proc/net/tcp` has it too, but takes 10 ms of processor time to read.
fn inode_of(local: u16, remote: u16) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const REQUEST_BYTES: u32 = 72;
    const AF_INET: u8 = 2;
    const IPPROTO_TCP: u8 = 6;
    const INODE_OFFSET: usize = 84;
    let address = [&Ipv4Addr::LOCALHOST.octets()[..], &[0; 12]].concat();
    let (sequence_and_sender, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let request: [&[u8]; 12] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &all_states,
        &local.to_be_bytes(),
        &remote.to_be_bytes(),
        &address,
        &address,
        &any_interface,
        &no_cookie,
    ];
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(SOCK_DIAG));
    let (mut kernel, mut answer) = (File::from(kernel.expect("the kernel has sock_diag")), [0; 256]);
    kernel.write_all(&request.concat()).and_then(|()| kernel.read(&mut answer)).ok()?;
    // The answer is an error if the node has closed the socket already.
    let is_found = answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    answer[INODE_OFFSET..].first_chunk().filter(|_| is_found).map(|inode| u32::from_ne_bytes(*inode))
}

impl Links {
    /// Stops the proxies and closes their connections.
    pub fn close(&self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }
}

fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}
