//! How a changed key is shown as text.
//!
//! Invariant: in a pipe, each side is a line `- KEY = VALUE` or `+ KEY = VALUE`, which programs parse. Other lines are indented.

use std::time::{Duration, Instant};

use clap::builder::styling::AnsiColor;
use vaultdb_client::{DiffLine, KeyDiff, LineKind, ValueDiff};

use crate::commands::output::{is_terminal, paint, show_key};
use crate::escape::escape_line;

/// Of a value on one line.
const SHOWN_BYTES_MAX: usize = 1_000;
/// In lines up to this length, the eye finds the difference.
const PLAIN_BYTES_MAX: usize = 40;
/// For the search of the smallest difference between two values.
const COMPARE_TIME_MAX: Duration = Duration::from_millis(200);

/// With colors. `wants_lines` gives a pipe what a terminal gets.
pub fn show_change(KeyDiff { key, before, after }: &KeyDiff, wants_lines: bool) -> String {
    let key = show_key(key);
    let sides =
        [('-', AnsiColor::Red, before), ('+', AnsiColor::Green, after)].map(|(sign, color, found)| {
            let line = found.as_ref().map(|found| format!("{sign} {key} = {}", show_value(&found.value)));
            line.map(|line| paint(color.on_default(), &line) + "\n").unwrap_or_default()
        });
    let (Some(before), Some(after)) = (before, after) else { return sides.concat() };
    let (old, new) = (&before.value[..], &after.value[..]);
    let values = if old == new {
        sides.concat()
    } else if (wants_lines || is_terminal()) && !(is_plain(old) && is_plain(new)) {
        format!("~ {key}\n{}", show_lines(Some(old), new))
    } else if old.len().max(new.len()) > SHOWN_BYTES_MAX {
        sides.concat() + &show_lines(Some(old), new)
    } else {
        sides.concat()
    };
    match (before.lease.is_some(), after.lease.is_some()) {
        (false, true) => values + "    (gets a lease)\n",
        (true, false) => values + "    (loses its lease)\n",
        _ => values,
    }
}

/// Like [`show_change`], without any value.
pub fn show_changed_name(KeyDiff { key, before, after }: &KeyDiff) -> String {
    let (sign, color) = match (before, after) {
        (None, _) => ('+', AnsiColor::Green),
        (_, None) => ('-', AnsiColor::Red),
        _ => ('~', AnsiColor::Yellow),
    };
    paint(color.on_default(), &format!("{sign} {}", show_key(key))) + "\n"
}

pub fn show_value(value: &[u8]) -> String {
    match value.len() {
        ..=SHOWN_BYTES_MAX => show_key(value),
        bytes => format!("{}… ({bytes} bytes)", show_key(&value[..SHOWN_BYTES_MAX])),
    }
}

fn is_plain(value: &[u8]) -> bool {
    value.len() <= PLAIN_BYTES_MAX && show_key(value).trim().as_bytes() == value
}

/// The changed lines, indented and with colors.
pub fn show_lines(old: Option<&[u8]>, new: &[u8]) -> String {
    ValueDiff::new(old, Some(new), Instant::now() + COMPARE_TIME_MAX).lines.iter().map(show_line).collect()
}

fn show_line(DiffLine { kind, parts, .. }: &DiffLine) -> String {
    let (sign, style) = match kind {
        LineKind::Note => return format!("    ({})\n", parts.concat()),
        LineKind::Same => return format!("      {}\n", escape_line(&parts.concat())),
        LineKind::Removed => ('-', AnsiColor::Red.on_default()),
        LineKind::Added => ('+', AnsiColor::Green.on_default()),
    };
    let is_invisible = parts.iter().skip(1).step_by(2).all(|changed| changed.trim().is_empty());
    let parts = parts.iter().enumerate().map(|(index, part)| match (index % 2 == 1, is_invisible) {
        (false, _) => paint(style, &escape_line(part)),
        (true, false) => paint(style.invert(), &escape_line(part)),
        (true, true) => paint(style.invert(), &part.escape_default().to_string().replace(' ', "·")),
    });
    format!("    {} {}\n", paint(style, &sign.to_string()), parts.collect::<String>())
}
