//! The lines in which two values differ, as the command line and the dashboard show them.
//!
//! Invariant: different values never look equal. What is left out is marked.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Instant;

use serde::Serialize;
use similar::{capture_diff_slices_deadline, Algorithm, DiffTag};

use crate::changed_words::{changed_ranges, parts};
use crate::json_layout;

/// Equal lines before and after a change.
const CONTEXT_LINES: usize = 3;
/// Of each side of one change.
const BLOCK_LINES_MAX: usize = 45;
/// No further change is begun after this many lines, so there are about twice as many at most.
const LINES_ENOUGH: usize = 100;
/// If more lie between the first and the last difference, only the first is shown.
const COMPARED_LINES_MAX: usize = 200_000;

/// For people to read: its wording and its limits may change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ValueDiff {
    pub lines: Vec<DiffLine>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DiffLine {
    pub kind: LineKind,
    /// The text, whose changed pieces have the odd indexes. `…` marks a cut. It may have control characters.
    pub parts: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LineKind {
    Same,
    Removed,
    Added,
    /// A remark, such as how many lines are left out.
    Note,
}

impl ValueDiff {
    /// `None` is a key that does not exist. After `deadline`, the result is still right, but may mark more than has changed.
    pub fn new(before: Option<&[u8]>, after: Option<&[u8]>, deadline: Instant) -> Self {
        let mut diff = Self { lines: Vec::new() };
        if before == after {
            diff.note("the value is the same");
            return diff;
        }
        let [old, new] = diff.as_text([before, after].map(Option::unwrap_or_default));
        let [old_body, new_body] = [&old, &new].map(|text| text.strip_suffix('\n').unwrap_or(text));
        match (before, after) {
            (None, _) => diff.push_side(LineKind::Added, new_body.split('\n'), &[]),
            (_, None) => diff.push_side(LineKind::Removed, old_body.split('\n'), &[]),
            _ => {
                diff.compare(old_body, new_body, deadline);
                match (old.ends_with('\n'), new.ends_with('\n')) {
                    (false, true) => diff.note("a line break was added at the end"),
                    (true, false) => diff.note("the line break at the end was removed"),
                    _ => {}
                }
            }
        }
        diff
    }

    /// Different values give different texts.
    fn as_text<'a>(&mut self, values: [&'a [u8]; 2]) -> [Cow<'a, str>; 2] {
        let [Ok(old), Ok(new)] = values.map(std::str::from_utf8) else {
            self.note("not UTF-8: bytes are shown as escapes");
            return values.map(|value| escape_lines(value).into());
        };
        match [old, new].map(json_layout::format) {
            [Some(old), Some(new)] if old.text == new.text => {
                self.note("the same JSON with other white space")
            }
            [Some(old), Some(new)] => {
                let also = if old.gaps == new.gaps { "" } else { "; its white space differs, too" };
                self.note(format!("formatted as JSON{also}"));
                return [old.text.into(), new.text.into()];
            }
            [Some(json), None] if new.is_empty() => return [json.text.into(), new.into()],
            [None, Some(json)] if old.is_empty() => return [old.into(), json.text.into()],
            _ => {}
        }
        [old.into(), new.into()]
    }

    fn compare(&mut self, old: &str, new: &str, deadline: Instant) {
        let is_same = |(old, new): &(&str, &str)| old == new;
        let counts = [old, new].map(|text| text.split('\n').count());
        let first_change = old.split('\n').zip(new.split('\n')).take_while(is_same).count();
        let tail = old.rsplit('\n').zip(new.rsplit('\n')).take(counts[0].min(counts[1]) - first_change);
        let [head, tail] =
            [first_change, tail.take_while(is_same).count()].map(|equal| equal.saturating_sub(CONTEXT_LINES));
        let is_complete = counts[0].max(counts[1]) - head - tail <= COMPARED_LINES_MAX;
        let [old, new] = [(old, counts[0]), (new, counts[1])].map(|(text, count)| {
            let end = if is_complete { count - tail } else { first_change + 1 };
            text.split('\n').take(end).skip(head).collect::<Vec<_>>()
        });
        let ops = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));
        let (mut old, mut new) = (&old[..], &new[..]);
        for (index, op) in ops.iter().enumerate() {
            let (removed, added);
            (removed, old) = old.split_at(op.old_range().len());
            (added, new) = new.split_at(op.new_range().len());
            if op.tag() == DiffTag::Equal {
                self.push_equal(
                    removed,
                    (index == 0).then_some(head),
                    (index + 1 == ops.len()).then_some(tail),
                );
            } else if self.lines.len() < LINES_ENOUGH {
                self.push_change(removed, added, deadline);
            } else {
                let changes = ops[index..].iter().filter(|op| op.tag() != DiffTag::Equal);
                self.note(format!("changes not shown: {}", changes.count()));
                break;
            }
        }
        if !is_complete {
            self.note("the rest is too long to compare");
        }
    }

    /// At the start or the end of the value, `head` or `tail` is the number of equal lines beyond these.
    fn push_equal(&mut self, lines: &[&str], head: Option<usize>, tail: Option<usize>) {
        let context = |edge: Option<usize>| if edge.is_some() { 0 } else { CONTEXT_LINES };
        let (first, rest) = lines.split_at(context(head).min(lines.len()));
        let (hidden, last) = rest.split_at(rest.len().saturating_sub(context(tail)));
        let show = |line: &&str| DiffLine { kind: LineKind::Same, parts: parts(line, 0, &[]) };
        self.lines.extend(first.iter().map(show));
        match hidden.len() + head.unwrap_or(0) + tail.unwrap_or(0) {
            0 => {}
            1 => self.note("1 equal line"),
            count => self.note(format!("{count} equal lines")),
        }
        self.lines.extend(last.iter().map(show));
    }

    fn push_change(&mut self, removed: &[&str], added: &[&str], deadline: Instant) {
        let [old, new] = [removed, added].map(|lines| lines[..lines.len().min(BLOCK_LINES_MAX)].join("\n"));
        let [old_changes, new_changes] = changed_ranges(&old, &new, deadline);
        self.push_side(LineKind::Removed, removed.iter().copied(), &old_changes);
        self.push_side(LineKind::Added, added.iter().copied(), &new_changes);
    }

    /// `changes` are ranges of the lines, joined with line breaks.
    fn push_side<'a>(
        &mut self,
        kind: LineKind,
        mut lines: impl Iterator<Item = &'a str>,
        changes: &[Range<usize>],
    ) {
        let mut offset = 0;
        for line in lines.by_ref().take(BLOCK_LINES_MAX) {
            self.lines.push(DiffLine { kind, parts: parts(line, offset, changes) });
            offset += line.len() + 1;
        }
        if let count @ 1.. = lines.count() {
            let side = if kind == LineKind::Added { "added" } else { "removed" };
            self.note(format!("{side} lines not shown: {count}"));
        }
    }

    fn note(&mut self, text: impl Into<String>) {
        self.lines.push(DiffLine { kind: LineKind::Note, parts: vec![text.into()] });
    }
}

/// Keeps line breaks, because the value may be text in another encoding.
fn escape_lines(value: &[u8]) -> String {
    let mut text = String::new();
    for &byte in value {
        match byte {
            b'\n' | b'"' | b'\'' => text.push(byte.into()),
            _ => text.extend(byte.escape_ascii().map(char::from)),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use vaultdb_kv::limits::VALUE_BYTES_MAX_DEFAULT;

    use super::*;

    fn diff(before: impl AsRef<[u8]>, after: impl AsRef<[u8]>) -> ValueDiff {
        ValueDiff::new(
            Some(before.as_ref()),
            Some(after.as_ref()),
            Instant::now() + Duration::from_secs(3_600),
        )
    }

    /// Changed pieces are in angle brackets.
    fn shown(diff: ValueDiff) -> Vec<String> {
        let show = |DiffLine { kind, parts }| {
            let parts =
                parts.iter().enumerate().map(|(index, part)| match index % 2 == 1 && !part.is_empty() {
                    true => format!("<{part}>"),
                    false => part.clone(),
                });
            [" ", "-", "+", "#"][kind as usize].to_owned() + &parts.collect::<String>()
        };
        diff.lines.into_iter().map(show).collect()
    }

    #[test]
    fn changed_lines_have_context() {
        let old: String = (1..=20).map(|n| format!("n={n}\n")).collect();
        let new = old.replace("n=6\n", "n=six\n").replace("n=15\n", "");
        let expected =
            "#2 equal lines| n=3| n=4| n=5|-n=<6>|+n=<six>| n=7| n=8| n=9|#2 equal lines| n=12| n=13| n=14\
                        |-<n=15>| n=16| n=17| n=18|#2 equal lines";
        assert_eq!(shown(diff(old, new)).join("|"), expected);
    }

    #[test]
    fn a_long_line_is_cut_around_each_change() {
        let (long, kept) = ("é".repeat(800), "é".repeat(40));
        assert_eq!(
            shown(diff(format!("{long}1"), format!("new\n{long}2")))[..],
            [format!("-{kept}…{kept}<1>"), "+<new>".to_owned(), format!("+{kept}…{kept}<2>")]
        );
        let lines = shown(diff(format!("{long} 1 {long} 1 {long}"), format!("{long} 2 {long} 2 {long}")));
        assert_eq!(lines[1].matches(" <2> ").count(), 2, "{lines:?}");
        assert_eq!(lines[1].matches('…').count(), 3, "{lines:?}");
    }

    #[test]
    fn json_is_formatted_first() {
        let lines = shown(diff(r#"{"a":1,"b":1.0}"#, r#"{"a":1,"b":1.00}"#));
        assert_eq!(lines.join("|"), r#"#formatted as JSON| {|   "a": 1,|-  "b": 1.<0>|+  "b": 1.<00>| }"#);
        assert_eq!(shown(diff("[1]", "[ 2]"))[0], "#formatted as JSON; its white space differs, too");
    }

    #[test]
    fn changes_that_are_easy_to_hide_are_shown() {
        for (old, new, expected) in [
            (&b"[1,2]"[..], &b"[1, 2]"[..], "#the same JSON with other white space|-[1,2]|+[1,< >2]"),
            (b"a", b"a\n", "#1 equal line|#a line break was added at the end"),
            (b"on: true", b"on: false", "-on: <true>|+on: <false>"),
            (b"a\n", b"a\r\n", "-a|+a<\r>"),
            (b"\xfe", b"\xff", r"#not UTF-8: bytes are shown as escapes|-\<xfe>|+\<xff>"),
            (b"\\xff", b"\xff", r"#not UTF-8: bytes are shown as escapes|-\<\>xff|+\xff"),
        ] {
            assert_eq!(shown(diff(old, new)).join("|"), expected);
        }
        assert_eq!(shown(ValueDiff::new(None, Some(b""), Instant::now())), ["+"]);
        assert_eq!(shown(ValueDiff::new(Some(b"[1]"), None, Instant::now())), ["-[", "-  1", "-]"]);
    }

    /// All pairs of texts with up to four of these characters.
    #[test]
    fn the_lines_of_each_side_give_its_value() {
        let mut texts = vec![String::new()];
        for index in 0..1 + 3 + 9 + 27 {
            texts.extend(["é", " ", "\n"].map(|next| texts[index].clone() + next));
        }
        for (old, new) in texts.iter().flat_map(|old| texts.iter().map(move |new| (old, new))) {
            let (old, new) = (format!("{old}1"), format!("{new}2"));
            let lines = diff(&old, &new).lines;
            if lines.iter().any(|line| line.kind == LineKind::Note) {
                continue;
            }
            for (text, other) in [(&old, LineKind::Added), (&new, LineKind::Removed)] {
                let own = lines.iter().filter(|line| line.kind != other).map(|line| line.parts.concat());
                assert_eq!(&own.collect::<Vec<_>>().join("\n"), text, "{old:?} {new:?}");
            }
        }
    }

    #[test]
    fn the_largest_values_give_a_small_diff_even_without_time() {
        for (old, new) in
            [("a line of text\n", "b line of text\n"), ("a\nx\n", "b\nx\n"), ("a ", "b "), ("\n", "b\n")]
        {
            let [old, new] = [old, new].map(|unit| unit.repeat(VALUE_BYTES_MAX_DEFAULT / unit.len()));
            let lines = shown(ValueDiff::new(Some(old.as_bytes()), Some(new.as_bytes()), Instant::now()));
            assert!(lines.len() <= 200 && lines.concat().len() < 2_000, "{lines:?}");
            assert!(lines.iter().any(|line| line.starts_with("+<b")), "{lines:?}");
        }
    }

    #[test]
    fn what_is_left_out_is_counted() {
        let numbered =
            |word: &str, end: &str| (0..100).map(|n| format!("{word} {n}{end}")).collect::<String>();
        for (end, last) in [("\n", "#changes not shown: 66"), (",", "(changes not shown: 17)")] {
            let [old, new] = ["a", "b"].map(|word| numbered(word, end).replace('\n', "\nsame\n"));
            let lines = shown(diff(old, new));
            assert!(lines.last().is_some_and(|line| line.ends_with(last)), "{lines:?}");
        }
        let filler = "x\n".repeat(COMPARED_LINES_MAX);
        let lines = shown(diff(format!("a\n{filler}a"), format!("b\nb\n{filler}b")));
        assert_eq!(lines, ["-<a>", "+<b>", "#the rest is too long to compare"]);
    }
}
