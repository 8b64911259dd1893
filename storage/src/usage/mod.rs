//! Keys, bytes and recent writes for each next part of the keys' paths (ADR 27).
//!
//! `writes` counts the latest events, `plan` chooses which ranges of the `outline` are scanned, and `tally` adds up the parts.
//! Invariant: a size is never too high, and one that may be too low says so.

mod outline;
mod plan;
pub(crate) mod report;
pub(crate) mod tally;
pub(crate) mod writes;
