//! Mutexes, locks and condition variables of pthreads, which C++ uses. Rust uses futexes instead: see `calls`.

use std::ffi::{c_int, CStr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use libc::{pthread_cond_t, pthread_mutex_t, pthread_rwlock_t, timespec};

use super::calls::deadline;
use super::current::{block, is_simulated, scheduler};
use super::scheduler::State;
use super::threads::real;

/// Calls a function of libc. It is looked up only once, since locks are used often.
macro_rules! libc_call {
    ($name:ident($($argument:ident: $type:ty),*)) => {{
        static FOUND: AtomicUsize = AtomicUsize::new(0);
        if FOUND.load(Relaxed) == 0 {
            let name = CStr::from_bytes_with_nul(concat!(stringify!($name), "\0").as_bytes());
            FOUND.store(real::<usize>(name.expect("it ends with a zero")), Relaxed);
        }
        type Function = unsafe extern "C" fn($($type),*) -> c_int;
        std::mem::transmute::<usize, Function>(FOUND.load(Relaxed))($($argument),*)
    }};
}

/// Replaces functions of libc for simulated threads. Others call the real function.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $simulated:block)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> c_int {
            match is_simulated() {
                true => $simulated,
                false => libc_call!($name($($argument: $type),*)),
            }
        }
    )*};
}

/// Waits for a wake-up of a lock or a condition. Returns whether it timed out.
fn wait_for(address: usize, until: u64) -> bool {
    scheduler().lock_waiters += 1;
    let timed_out = block(State::Address { address, until });
    scheduler().lock_waiters -= 1;
    timed_out
}

fn wake(address: usize, count: usize) -> c_int {
    if scheduler().lock_waiters > 0 {
        scheduler().wake_address(address, count);
    }
    0
}

/// Calls `try_lock` until it succeeds.
fn acquire(address: usize, try_lock: impl Fn() -> c_int) -> c_int {
    loop {
        match try_lock() {
            libc::EBUSY => wait_for(address, u64::MAX),
            result => return result,
        };
    }
}

unsafe fn wait_until(condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t, until: u64) -> c_int {
    pthread_mutex_unlock(mutex);
    let timed_out = wait_for(condition as usize, until);
    pthread_mutex_lock(mutex);
    if timed_out {
        libc::ETIMEDOUT
    } else {
        0
    }
}

replace! {
    fn pthread_mutex_lock(mutex: *mut pthread_mutex_t) {
        acquire(mutex as usize, || libc_call!(pthread_mutex_trylock(mutex: *mut pthread_mutex_t)))
    }

    fn pthread_mutex_unlock(mutex: *mut pthread_mutex_t) {
        let result = libc_call!(pthread_mutex_unlock(mutex: *mut pthread_mutex_t));
        wake(mutex as usize, usize::MAX);
        result
    }

    fn pthread_rwlock_rdlock(lock: *mut pthread_rwlock_t) {
        acquire(lock as usize, || libc_call!(pthread_rwlock_tryrdlock(lock: *mut pthread_rwlock_t)))
    }

    fn pthread_rwlock_wrlock(lock: *mut pthread_rwlock_t) {
        acquire(lock as usize, || libc_call!(pthread_rwlock_trywrlock(lock: *mut pthread_rwlock_t)))
    }

    fn pthread_rwlock_unlock(lock: *mut pthread_rwlock_t) {
        let result = libc_call!(pthread_rwlock_unlock(lock: *mut pthread_rwlock_t));
        wake(lock as usize, usize::MAX);
        result
    }

    fn pthread_cond_wait(condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t) {
        wait_until(condition, mutex, u64::MAX)
    }

    fn pthread_cond_timedwait(condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t, until: *const timespec) {
        wait_until(condition, mutex, deadline(until, true))
    }

    fn pthread_cond_clockwait(
        condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t, clock: c_int, until: *const timespec
    ) {
        wait_until(condition, mutex, deadline(until, clock == libc::CLOCK_REALTIME))
    }

    fn pthread_cond_signal(condition: *mut pthread_cond_t) {
        wake(condition as usize, 1)
    }

    fn pthread_cond_broadcast(condition: *mut pthread_cond_t) {
        wake(condition as usize, usize::MAX)
    }
}
