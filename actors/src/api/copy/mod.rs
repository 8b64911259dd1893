//! Copies and moves keys, in parts of one transaction each (ADR 53).
//!
//! `plan` makes the transaction of the next part, and `write` applies it, unless an earlier request with the same id has done so.
//! Then `recall` rebuilds its report.

mod plan;
mod recall;
mod write;

pub use plan::{CopiedPart, CopyObstacle, CopyOrder};
pub use write::copy_part;
