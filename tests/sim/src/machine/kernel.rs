//! Calls of the real kernel.

use std::ffi::{c_int, c_long};

/// The result is negative on an error.
///
/// # Safety
/// As for the system call.
pub unsafe fn kernel(number: c_long, [a, b, c, d, e, f]: [usize; 6]) -> isize {
    let result: isize;
    std::arch::asm!("syscall", inlateout("rax") number as isize => result, in("rdi") a, in("rsi") b, in("rdx") c,
        in("r10") d, in("r8") e, in("r9") f, out("rcx") _, out("r11") _, options(nostack));
    result
}

/// Converts a result of the kernel to that of libc: -1 and `errno` on an error.
pub fn as_libc(result: isize) -> isize {
    match result {
        -4095..=-1 => fail(-result as c_int) as isize,
        _ => result,
    }
}

pub fn fail(error: c_int) -> c_long {
    // SAFETY: `errno` of the calling thread.
    unsafe { *libc::__errno_location() = error };
    -1
}

/// Ends the simulation and the process immediately, with all threads.
pub fn exit(code: i32) -> ! {
    // SAFETY: ends the process at once; exit handlers would wait for threads that never run again.
    unsafe { libc::_exit(code) }
}
