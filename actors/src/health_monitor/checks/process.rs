//! Checks open files and memory, pauses of the process, and jumps of the wall clock.

use vaultdb_config::HealthOptions;

use super::check::{Check, Incident, Observation};
use crate::runtime::component::HealthState;
use crate::runtime::process_stats::{Clocks, ProcessStats};

/// Open files, in percent of the limit, at which the next one may be refused.
const OPEN_FILES_PERCENT_FAILED: u64 = 98;

#[derive(Default)]
pub(super) struct Process {
    last: Option<Clocks>,
    pause: Incident,
}

impl Check for Process {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let last = self.last.replace(observed.clocks).unwrap_or(observed.clocks);
        let elapsed = observed.clocks.monotonic.saturating_duration_since(last.monotonic);
        let late = elapsed.saturating_sub(observed.options.probe_interval);
        if late > observed.options.pause_degraded {
            self.pause.report(format!("the process was paused for {} ms", late.as_millis()), observed);
        }
        let limits = match observed.process {
            None => None,
            // The statistics come from `/proc`, which only Linux has.
            Some(Err(_)) if !cfg!(target_os = "linux") => None,
            Some(Err(reason)) => {
                Some(HealthState::degraded(format!("cannot read process statistics: {reason}")))
            }
            Some(Ok(stats)) => {
                let checks = [check_files(stats, observed.options), check_memory(stats, observed.options)];
                checks.into_iter().flatten().max_by_key(|state| state.health)
            }
        };
        Some(limits.or_else(|| self.pause.current(observed)).unwrap_or_else(HealthState::healthy))
    }
}

fn percent(part: u64, of: u64) -> u64 {
    part.saturating_mul(100) / of.max(1)
}

fn check_files(stats: &ProcessStats, options: &HealthOptions) -> Option<HealthState> {
    let max = stats.open_files_max?;
    let used = percent(stats.open_files, max);
    let over = |limit: u64| format!("over {limit} % of the {max} files allowed are open");
    if used >= OPEN_FILES_PERCENT_FAILED {
        return Some(HealthState::failed(over(OPEN_FILES_PERCENT_FAILED)));
    }
    let limit = options.open_files_percent_degraded;
    (used >= limit).then(|| HealthState::degraded(over(limit)))
}

fn check_memory(stats: &ProcessStats, options: &HealthOptions) -> Option<HealthState> {
    let max = match options.memory_bytes_max {
        0 => stats.memory_bytes,
        max => max,
    };
    let limit = options.memory_percent_degraded;
    let is_over = limit > 0 && percent(stats.resident_bytes, max) >= limit;
    is_over.then(|| HealthState::degraded(format!("the process uses over {limit} % of {} MiB", max >> 20)))
}

/// No guarantee depends on this clock, but people and certificates do.
#[derive(Default)]
pub(super) struct WallClock {
    last: Option<Clocks>,
    jump: Incident,
}

impl Check for WallClock {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let clocks = observed.clocks;
        let last = self.last.replace(clocks).unwrap_or(clocks);
        let expected = last.wall + clocks.monotonic.saturating_duration_since(last.monotonic);
        let jump = expected.abs_diff(clocks.wall);
        if jump > observed.options.clock_jump_degraded {
            let direction = if clocks.wall < expected { "back" } else { "forward" };
            self.jump.report(format!("the clock was set {direction} by {} ms", jump.as_millis()), observed);
        }
        Some(self.jump.current(observed).unwrap_or_else(HealthState::healthy))
    }
}
