//! The functions of libc for time, randomness and waiting. Threads outside of the simulation get the results of the kernel.

use std::ffi::{c_char, c_int, c_long, c_void};
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use super::current::{block, is_simulated, process, scheduler};
use super::io::is_socket;
use super::kernel::{as_libc, exit, fail, kernel};
use super::meter::SYSTEM_CALLS;
use super::scheduler::{State, Watch};

const FUTEX_WAIT: usize = 0;
const FUTEX_WAKE: usize = 1;
const FUTEX_WAIT_BITSET: usize = 9;
const FUTEX_WAKE_BITSET: usize = 10;
/// Masks the flags of an operation.
const FUTEX_OPERATION: usize = 0x7f;
const FUTEX_CLOCK_REALTIME: usize = 256;

/// `u64::MAX` without a time.
unsafe fn nanos(time: *const libc::timespec) -> u64 {
    match time.as_ref() {
        Some(time) => (time.tv_sec as u64).saturating_mul(1_000_000_000).saturating_add(time.tv_nsec as u64),
        None => u64::MAX,
    }
}

/// The true time at which the clock of the calling process shows `time`.
pub unsafe fn deadline(time: *const libc::timespec, is_wall: bool) -> u64 {
    match is_wall {
        true => scheduler().when_wall(process(), nanos(time)),
        false => scheduler().when(process(), nanos(time)),
    }
}

fn is_wall(clock: c_int) -> bool {
    clock == libc::CLOCK_REALTIME || clock == libc::CLOCK_REALTIME_COARSE
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, out: *mut libc::timespec) -> c_int {
    if !is_simulated() {
        return as_libc(kernel(libc::SYS_clock_gettime, [clock as usize, out as usize, 0, 0, 0, 0])) as c_int;
    }
    if scheduler().preempts() {
        block(State::Ready);
    }
    let now = match is_wall(clock) {
        true => scheduler().read_wall_clock(process()),
        false => scheduler().read_clock(process()),
    };
    *out = libc::timespec { tv_sec: (now / 1_000_000_000) as i64, tv_nsec: (now % 1_000_000_000) as i64 };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn gettimeofday(out: *mut libc::timeval, _: *mut c_void) -> c_int {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    let result = clock_gettime(libc::CLOCK_REALTIME, &mut now);
    *out = libc::timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1_000 };
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn time(out: *mut libc::time_t) -> libc::time_t {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    clock_gettime(libc::CLOCK_REALTIME, &mut now);
    if let Some(out) = out.as_mut() {
        *out = now.tv_sec;
    }
    now.tv_sec
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, count: usize, flags: u32) -> isize {
    if !is_simulated() {
        return as_libc(kernel(libc::SYS_getrandom, [out as usize, count, flags as usize, 0, 0, 0]));
    }
    for byte in std::slice::from_raw_parts_mut(out.cast::<u8>(), count) {
        *byte = scheduler().program_random.next() as u8;
    }
    count as isize
}

/// `std::random_device` of libstdc++, which would use an instruction of the processor.
#[unsafe(export_name = "_ZNSt13random_device9_M_getvalEv")]
unsafe extern "C" fn random_device(_: *mut c_void) -> u32 {
    let mut out = [0_u8; 4];
    getrandom(out.as_mut_ptr().cast(), out.len(), 0);
    u32::from_le_bytes(out)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getcpu() -> c_int {
    0
}

/// The actors look up their thread in `/proc`, whose name differs between runs.
#[unsafe(no_mangle)]
unsafe extern "C" fn readlink(path: *const c_char, out: *mut c_char, count: usize) -> isize {
    match is_simulated() {
        true => fail(libc::ENOENT) as isize,
        false => as_libc(kernel(libc::SYS_readlink, [path as usize, out as usize, count, 0, 0, 0])),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    match number {
        libc::SYS_getrandom => getrandom(a as *mut c_void, b, c as u32) as c_long,
        libc::SYS_futex if is_simulated() => futex(a, b, c, d as *const libc::timespec),
        _ => as_libc(kernel(number, [a, b, c, d, e, f])) as c_long,
    }
}

unsafe fn futex(address: usize, operation: usize, value: usize, time: *const libc::timespec) -> c_long {
    SYSTEM_CALLS.add(1);
    let until = match operation & FUTEX_OPERATION {
        FUTEX_WAKE | FUTEX_WAKE_BITSET => return scheduler().wake_address(address, value) as c_long,
        FUTEX_WAIT => scheduler().after(process(), nanos(time)),
        FUTEX_WAIT_BITSET => deadline(time, operation & FUTEX_CLOCK_REALTIME != 0),
        other => unimplemented_call("futex", other),
    };
    if (*(address as *const AtomicU32)).load(SeqCst) != value as u32 {
        return fail(libc::EAGAIN);
    }
    match block(State::Address { address, until }) {
        true => fail(libc::ETIMEDOUT),
        false => 0,
    }
}

fn unimplemented_call(name: &str, argument: usize) -> ! {
    eprintln!("the simulator does not support {name} {argument}");
    exit(1);
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(
    epoll: c_int,
    operation: c_int,
    fd: c_int,
    event: *mut libc::epoll_event,
) -> c_int {
    if !is_simulated() || is_socket(fd) {
        let arguments = [epoll as usize, operation as usize, fd as usize, event as usize, 0, 0];
        return as_libc(kernel(libc::SYS_epoll_ctl, arguments)) as c_int;
    }
    let watch = (operation != libc::EPOLL_CTL_DEL).then(|| Watch { epoll, data: (*event).u64 });
    scheduler().watch(fd, watch);
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut libc::epoll_event,
    max: c_int,
    ms: c_int,
) -> c_int {
    let ask_kernel = |events: *mut libc::epoll_event, max: c_int, ms: c_int| {
        let arguments = [epoll as usize, events as usize, max as usize, ms as isize as usize, 0, 0];
        as_libc(kernel(libc::SYS_epoll_wait, arguments)) as c_int
    };
    if !is_simulated() {
        return ask_kernel(events, max, ms);
    }
    SYSTEM_CALLS.add(1);
    let take = || {
        let ready = scheduler().take_events(epoll, max as usize);
        for (index, data) in ready.iter().enumerate() {
            *events.add(index) = libc::epoll_event { events: libc::EPOLLIN as u32, u64: *data };
        }
        let count = ready.len() as c_int;
        if scheduler().has_sockets {
            return count + ask_kernel(events.add(ready.len()), max - count, 0).max(0);
        }
        count
    };
    let found = take();
    if found > 0 || ms == 0 {
        return found;
    }
    let span = u64::try_from(ms).map_or(u64::MAX, |ms| ms * 1_000_000);
    block(State::Epoll { epoll, until: scheduler().after(process(), span) });
    take()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: c_int,
    flags: c_int,
    wanted: *const libc::timespec,
    left: *mut libc::timespec,
) -> c_int {
    if !is_simulated() {
        let arguments = [clock as usize, flags as usize, wanted as usize, left as usize, 0, 0];
        // Unlike other functions, this one returns the error.
        return -kernel(libc::SYS_clock_nanosleep, arguments) as c_int;
    }
    SYSTEM_CALLS.add(1);
    let until = match flags & libc::TIMER_ABSTIME {
        0 => scheduler().after(process(), nanos(wanted)),
        _ => deadline(wanted, is_wall(clock)),
    };
    block(State::Sleep { until });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(wanted: *const libc::timespec, left: *mut libc::timespec) -> c_int {
    match clock_nanosleep(libc::CLOCK_MONOTONIC, 0, wanted, left) {
        0 => 0,
        error => fail(error) as c_int,
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn usleep(us: u32) -> c_int {
    let wanted =
        libc::timespec { tv_sec: i64::from(us / 1_000_000), tv_nsec: i64::from(us % 1_000_000) * 1_000 };
    nanosleep(&wanted, std::ptr::null_mut())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sched_yield() -> c_int {
    match is_simulated() {
        true => drop(block(State::Ready)),
        false => drop(kernel(libc::SYS_sched_yield, [0; 6])),
    }
    0
}
