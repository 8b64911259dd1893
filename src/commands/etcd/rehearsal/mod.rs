//! `vaultdb etcd --dry-run`: takes the steps of a takeover beside the running etcd, and says go or no go (ADR 56).
//!
//! 1. `arguments` separates the options of the rehearsal from etcd's flags.
//! 2. `steps` calls the code of the real start. `snapshot` gives it a copy of the data, in the directory of `scratch`.
//! 3. `peers` calls the other members. `machine` checks what the real start finds out only by writing or listening.
//! 4. `report` collects the findings, and prints them.
//!
//! Invariant: nothing is written outside the scratch directory, and a check that was not made is never a go.

mod arguments;
mod machine;
mod peers;
mod report;
mod scratch;
mod snapshot;
mod steps;

pub use arguments::RehearsalArgs;
pub use steps::rehearse;
