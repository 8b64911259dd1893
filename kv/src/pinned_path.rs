//! The name that people know for the data directory, which the process reaches by a path that only it can resolve (ADR 36).
//!
//! The name is replaced in finished messages, since those of RocksDB contain paths, too.

use std::path::Path;
use std::sync::OnceLock;

/// The pinned path and the given one.
static PATHS: OnceLock<(String, String)> = OnceLock::new();

/// A process has one data directory, so only the first call counts.
pub fn register(pinned: &Path, given: &Path) {
    PATHS.get_or_init(|| (pinned.display().to_string(), given.components().as_path().display().to_string()));
}

/// The text with the path that the user gave in place of the pinned one.
pub fn as_given(text: impl ToString) -> String {
    match PATHS.get() {
        Some((pinned, given)) => replace(&text.to_string(), pinned, given),
        None => text.to_string(),
    }
}

fn replace(text: &str, pinned: &str, given: &str) -> String {
    let mut pieces = text.split(pinned);
    let mut replaced = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let is_other_descriptor = piece.starts_with(|next: char| next.is_ascii_digit());
        replaced += if is_other_descriptor { pinned } else { given };
        replaced += piece;
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pinned_descriptor_is_replaced() {
        let text = "/proc/self/fd/6/wal, /proc/self/fd/63 and /proc/self/fd/6";
        assert_eq!(replace(text, "/proc/self/fd/6", "data"), "data/wal, /proc/self/fd/63 and data");
    }
}
