//! Resource usage of this process and the system's clocks, behind a trait so that tests can replace them.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::{getrlimit, Resource};

use crate::memory_budget::{read_kib, MemoryBudget};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessStats {
    pub open_files: u64,
    /// `None` if there is no limit.
    pub open_files_max: Option<u64>,
    pub resident_bytes: u64,
    /// The limit of the process's control group, or the memory of the machine.
    pub memory_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessTimes {
    /// Processor time of all threads.
    pub used: Duration,
    /// Time from the Unix epoch to the start of the process.
    pub started: Duration,
}

/// Both clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clocks {
    /// Time since the Unix epoch, which people and programs can set.
    pub wall: Duration,
    /// Continues while the process is paused, but not while the machine is.
    pub monotonic: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ThreadStats {
    /// The thread runs, or waits for a processor.
    pub is_runnable: bool,
    /// The thread waits for a lock, or for the kernel to provide memory or to read its code from the disk.
    pub is_held_up: bool,
    /// Processor time used since it started.
    pub used: Duration,
}

pub trait SystemStats: Debug + Send + Sync + 'static {
    /// May block: call it on a blocking thread.
    fn process(&self) -> io::Result<ProcessStats>;
    fn clocks(&self) -> Clocks;
    /// `thread` is the kernel's directory about a thread of this process. Never blocks.
    fn thread(&self, thread: &Path) -> io::Result<ThreadStats>;
}

#[derive(Debug, Clone, Copy, Default)]
pub struct LinuxStats;

impl LinuxStats {
    /// Memory of this process in RAM. Never blocks.
    pub fn resident_bytes() -> io::Result<u64> {
        read_kib("/proc/self/status", "VmRSS:")
    }

    /// Address space of this process. Never blocks.
    pub fn virtual_bytes() -> io::Result<u64> {
        read_kib("/proc/self/status", "VmSize:")
    }

    /// Never blocks. Returns `None` on a system without `/proc`.
    pub fn times() -> Option<ProcessTimes> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The numbers are those of proc(5). The third field follows the name, which may contain spaces.
        let field = |number: usize| {
            let ticks: u64 = stat.rsplit(") ").next()?.split(' ').nth(number - 3)?.parse().ok()?;
            Some(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
        };
        let [in_user, in_kernel, since_boot] = [14, 15, 22].map(field);
        let system = std::fs::read_to_string("/proc/stat").ok()?;
        let booted = system.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok())?;
        Some(ProcessTimes { used: in_user? + in_kernel?, started: Duration::from_secs(booted) + since_boot? })
    }
}

impl SystemStats for LinuxStats {
    fn process(&self) -> io::Result<ProcessStats> {
        // One of the open files is the directory that is being read.
        let open_files = std::fs::read_dir("/proc/self/fd")?.count().saturating_sub(1) as u64;
        Ok(ProcessStats {
            open_files,
            open_files_max: getrlimit(Resource::Nofile).current,
            resident_bytes: Self::resident_bytes()?,
            memory_bytes: MemoryBudget::of_system()?.bytes,
        })
    }

    fn clocks(&self) -> Clocks {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Clocks { wall, monotonic: Instant::now() }
    }

    fn thread(&self, thread: &Path) -> io::Result<ThreadStats> {
        let stat = std::fs::read_to_string(thread.join("stat"))?;
        // The state follows the thread's name, which is in brackets and may contain some itself.
        let state = stat.rsplit(") ").next().unwrap_or_default();
        // Some kernels do not have this file, or only zeros in it. Then the state must do.
        let times = std::fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
        let used_ns = times.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0);
        // The function of the kernel in which the thread sleeps. Locks sleep on a futex, event loops do not.
        let function = std::fs::read_to_string(thread.join("wchan")).unwrap_or_default();
        let is_held_up = state.starts_with('D') || function.contains("futex");
        Ok(ThreadStats {
            is_runnable: state.starts_with('R'),
            is_held_up,
            used: Duration::from_nanos(used_ns),
        })
    }
}

/// The kernel's directory about the current thread.
pub(crate) fn current_thread() -> Option<PathBuf> {
    Some(Path::new("/proc").join(std::fs::read_link("/proc/thread-self").ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn stats_are_of_this_process() {
        let open: Vec<_> = (0..50).map(|_| std::fs::File::open("/dev/null").unwrap()).collect();
        let stats = LinuxStats.process().unwrap();
        assert!(stats.open_files >= open.len() as u64, "{stats:?}");
        assert!(stats.open_files_max.is_none_or(|max| max >= stats.open_files), "{stats:?}");
        assert!(stats.resident_bytes > 0 && stats.resident_bytes < stats.memory_bytes, "{stats:?}");
    }

    #[test]
    fn a_waiting_thread_is_told_from_a_running_one() {
        let own = current_thread().unwrap();
        let running = LinuxStats.thread(&own).unwrap();
        assert!(running.is_runnable);
        let (ready, is_ready) = std::sync::mpsc::channel();
        let (_hold, held) = std::sync::mpsc::channel::<()>();
        std::thread::Builder::new()
            .name("x) R (".into())
            .spawn(move || {
                ready.send(current_thread().unwrap()).unwrap();
                held.recv()
            })
            .unwrap();
        let waiting = is_ready.recv().unwrap();
        while LinuxStats.thread(&waiting).unwrap().is_runnable {
            std::thread::yield_now();
        }
        // Some kernels do not tell.
        while !running.used.is_zero() && LinuxStats.thread(&own).unwrap().used == running.used {}
    }
}
