//! Finds the memory budget of this process and its shares, and fits the allocator to it.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use vaultdb_actors::{MemoryBudget, MemorySource};
use vaultdb_config::{Config, MemoryShares};

use crate::failure::Failure;

/// Sets how long mimalloc keeps freed memory. By default, that is up to four seconds, which saves page faults but costs memory.
const PURGE_DELAY: &str = "MIMALLOC_PURGE_DELAY";
/// With less memory, the allocator keeps none.
const PURGE_DELAY_BYTES_MIN: u64 = 1 << 30;

/// If the system has little memory, starts the program again in the same process, because mimalloc reads its options before `main`.
/// Called before anything is read that can be read only once, such as settings from a pipe.
pub fn tune_allocator() {
    let is_small = |budget: MemoryBudget| budget.bytes < PURGE_DELAY_BYTES_MIN;
    if env::var_os(PURGE_DELAY).is_some() || !MemoryBudget::of_system().is_ok_and(is_small) {
        return;
    }
    let mut args = env::args_os();
    if let (Ok(program), Some(name)) = (env::current_exe(), args.next()) {
        // Returns only if that fails. Then the program goes on as it was started.
        let _ = Command::new(program).arg0(name).args(args).env(PURGE_DELAY, "0").exec();
    }
}

pub struct Memory {
    pub budget: MemoryBudget,
    pub shares: MemoryShares,
}

impl Memory {
    /// Logs a warning if settings ask for more memory than there is.
    ///
    /// # Errors
    /// If the budget is unknown, or below the minimum.
    pub fn of(config: &Config) -> Result<Self, Failure> {
        let system = MemoryBudget::of_system();
        let budget = match config.memory_bytes_max {
            0 => *system.as_ref().map_err(|error| {
                Failure::Other(format!(
                    "cannot find out how much memory there is: {error}; set memory_bytes_max"
                ))
            })?,
            bytes => MemoryBudget { bytes, source: MemorySource::Setting },
        };
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let shares = MemoryShares::new(config, budget.bytes, processors).map_err(|error| {
            Failure::usage(format!("{error} (source: {}): raise that limit", budget.source.as_str()))
        })?;
        if let Some(system) = system.ok().filter(|system| system.bytes < budget.bytes) {
            let (source, mib) = (system.source.as_str(), system.bytes >> 20);
            log::warn!(
                "memory_bytes_max is above the {mib} MiB of the {source}: the node may be killed under load"
            );
        }
        if shares.is_overdrawn {
            log::warn!(
                "the settings for caches, buffers and requests need more than the memory budget of {} MiB: \
                 remove them, or add memory",
                budget.bytes >> 20
            );
        }
        Ok(Self { budget, shares })
    }
}
