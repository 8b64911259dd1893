//! The functions of libc for sockets and files, which only the measurement of costs uses.
//!
//! A TCP socket becomes a Unix socket that is named after its port. It has no timers, and its bytes have arrived when the sender's
//! call returns, so a run repeats. Files are real, but a sync only takes simulated time.

use std::ffi::{c_int, c_long, c_void};
use std::net::Ipv4Addr;

use libc::{sockaddr, sockaddr_in, sockaddr_un, socklen_t};

use super::current::{block, is_simulated, process, scheduler};
use super::kernel::{as_libc, kernel};
use super::meter::{DISK_BYTES, SYSTEM_CALLS};
use super::scheduler::State;

const SYNC_NS: u64 = 300_000;

/// Counts the call, and passes it to the kernel.
unsafe fn call(number: c_long, arguments: &[usize]) -> isize {
    SYSTEM_CALLS.add(1);
    let mut all = [0; 6];
    all[..arguments.len()].copy_from_slice(arguments);
    as_libc(kernel(number, all))
}

/// Whether this is a socket whose events come from the kernel.
pub(super) fn is_socket(fd: c_int) -> bool {
    // SAFETY: all zeros are a valid `stat`, which the call fills in.
    scheduler().has_sockets
        && unsafe {
            let mut status: libc::stat = std::mem::zeroed();
            libc::fstat(fd, &mut status) == 0 && status.st_mode & libc::S_IFMT == libc::S_IFSOCK
        }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn socket(mut domain: c_int, kind: c_int, mut protocol: c_int) -> c_int {
    if is_simulated() {
        (domain, protocol, scheduler().has_sockets) = (libc::AF_UNIX, 0, true);
    }
    call(libc::SYS_socket, &[domain as usize, kind as usize, protocol as usize]) as c_int
}

/// Binds or connects. The name is in the abstract namespace, and includes the process, so that several runs can share a machine.
unsafe fn with_address(number: c_long, fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    if !is_simulated() {
        return call(number, &[fd as usize, address as usize, length as usize]) as c_int;
    }
    let port = u16::from_be((*address.cast::<sockaddr_in>()).sin_port);
    let mut unix = sockaddr_un { sun_family: libc::AF_UNIX as u16, sun_path: [0; 108] };
    let name = format!("vaultdb-sim-{:010}-{port}", std::process::id());
    unix.sun_path[1..].iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte as i8);
    call(number, &[fd as usize, &raw const unix as usize, size_of_val(&unix)]) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    with_address(libc::SYS_bind, fd, address, length)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    with_address(libc::SYS_connect, fd, address, length)
}

/// For the calls that return an address. Each end of each simulated connection has the same one.
unsafe fn for_address(
    number: c_long,
    fd: c_int,
    out: *mut sockaddr,
    length: *mut socklen_t,
    flags: c_int,
) -> c_int {
    let result = call(number, &[fd as usize, out as usize, length as usize, flags as usize]) as c_int;
    if is_simulated() && result >= 0 && !out.is_null() {
        let sin_addr = libc::in_addr { s_addr: Ipv4Addr::LOCALHOST.to_bits().to_be() };
        *out.cast() =
            sockaddr_in { sin_family: libc::AF_INET as u16, sin_port: 1, sin_addr, sin_zero: [0; 8] };
        *length = size_of::<sockaddr_in>() as socklen_t;
    }
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(fd: c_int, out: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int {
    for_address(libc::SYS_accept4, fd, out, length, flags)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, out: *mut sockaddr, length: *mut socklen_t) -> c_int {
    for_address(libc::SYS_getsockname, fd, out, length, 0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(fd: c_int, out: *mut sockaddr, length: *mut socklen_t) -> c_int {
    for_address(libc::SYS_getpeername, fd, out, length, 0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    length: socklen_t,
) -> c_int {
    if is_simulated() && level == libc::IPPROTO_TCP {
        return 0;
    }
    call(libc::SYS_setsockopt, &[fd as usize, level as usize, name as usize, value as usize, length as usize])
        as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn recv(fd: c_int, into: *mut c_void, count: usize, flags: c_int) -> isize {
    call(libc::SYS_recvfrom, &[fd as usize, into as usize, count, flags as usize])
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(fd: c_int, from: *const c_void, count: usize, flags: c_int) -> isize {
    call(libc::SYS_sendto, &[fd as usize, from as usize, count, flags as usize])
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(fd: c_int, message: *const libc::msghdr, flags: c_int) -> isize {
    call(libc::SYS_sendmsg, &[fd as usize, message as usize, flags as usize])
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, parts: *const libc::iovec, count: c_int) -> isize {
    call(libc::SYS_writev, &[fd as usize, parts as usize, count as usize])
}

/// A write that wakes an epoll instance is simulated. Sockets use the functions above, so all other writes go to files.
#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, from: *const c_void, count: usize) -> isize {
    if is_simulated() && scheduler().written_to(fd) {
        SYSTEM_CALLS.add(1);
        return count as isize;
    }
    DISK_BYTES.add(count);
    call(libc::SYS_write, &[fd as usize, from as usize, count])
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, from: *const c_void, count: usize, at: i64) -> isize {
    DISK_BYTES.add(count);
    call(libc::SYS_pwrite64, &[fd as usize, from as usize, count, at as usize])
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, into: *mut c_void, count: usize, at: i64) -> isize {
    call(libc::SYS_pread64, &[fd as usize, into as usize, count, at as usize])
}

unsafe fn sync(number: c_long, fd: c_int) -> c_int {
    if !is_simulated() {
        return call(number, &[fd as usize]) as c_int;
    }
    SYSTEM_CALLS.add(1);
    block(State::Sleep { until: scheduler().after(process(), SYNC_NS) });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(libc::SYS_fdatasync, fd)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    sync(libc::SYS_fsync, fd)
}
