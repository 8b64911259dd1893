//! Tells from the names of a cluster's objects what can be restored, and from which objects. No I/O.

mod clock;
mod spans;

pub(crate) use clock::CORRECTION_MS_MAX;
pub use spans::{Catalog, Gap, Located, Plan, Point, Span, Unrestorable};

#[cfg(test)]
mod tests;
