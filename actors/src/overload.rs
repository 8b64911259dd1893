//! Why a request or a connection is refused at once.

/// A limit is reached.
#[derive(Debug, Clone, Copy)]
pub struct Overload {
    pub max: usize,
    /// What is counted.
    pub noun: &'static str,
}
