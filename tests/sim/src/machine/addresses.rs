//! Gives each run the same memory addresses.
//!
//! parking_lot 0.12, which our crates use, decides at times to hand a lock to a waiter. It draws those times from a generator that it selects by
//! the address of the lock.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Asks for the current personality without changing it.
const QUERY: libc::c_ulong = 0xffff_ffff;

/// Starts the program again without address space randomization, which its child processes inherit. Returns if that is off already.
///
/// # Errors
/// If the system forbids it, as containers do by default.
pub fn fix_addresses() -> std::io::Result<()> {
    // SAFETY: the call takes no pointers, and changes only how later programs are loaded.
    let current = unsafe { libc::personality(QUERY) };
    if current >= 0 && current & libc::ADDR_NO_RANDOMIZE != 0 {
        return Ok(());
    }
    // SAFETY: as above.
    if current < 0 || unsafe { libc::personality((current | libc::ADDR_NO_RANDOMIZE) as libc::c_ulong) } < 0 {
        return Err(std::io::Error::last_os_error());
    }
    Err(Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec())
}
