//! Tells a copy from a move, both in messages and in the check of the target.

use std::fmt;

#[derive(Clone, Copy)]
pub(super) enum Verb {
    Copied,
    Moved,
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copied => "copied",
            Self::Moved => "moved",
        })
    }
}
