//! The commands that run another program: `run`, `lock` and `watch`.

pub mod bursts;
pub mod lock;
pub mod outage;
mod processes;
pub mod run;
mod stopping;
pub mod supervisor;
pub mod variables;
pub mod watch;
pub mod watchdog;
