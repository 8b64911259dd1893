//! Finds what differs within changed lines, and cuts long lines around it.
//!
//! Invariant: a cut never removes the first change of a line, and each cut is marked.

use std::ops::Range;
use std::time::Instant;

use similar::{capture_diff_slices_deadline, Algorithm, DiffTag};

/// If more words lie between the first and the last difference, they count as one change.
const WORDS_MAX: usize = 50_000;
/// Up to this much of a word is marked together with a change in it.
const WORD_REST_BYTES_MAX: usize = 24;
/// A longer line is cut.
const WHOLE_LINE_BYTES_MAX: usize = 160;
/// What stays at each end of a part that is cut.
const KEPT_CHARS: usize = 40;
/// Once a line has this many bytes, its other changes are only counted.
const CUT_LINE_BYTES_MAX: usize = 400;

/// The bytes of each text that the other does not have. An empty range is a place where only the other has something.
pub(crate) fn changed_ranges(old: &str, new: &str, deadline: Instant) -> [Vec<Range<usize>>; 2] {
    let [old_span, new_span] = narrow([old, new], [0..old.len(), 0..new.len()]);
    let (Some(old_words), Some(new_words)) = (words(&old[old_span.clone()]), words(&new[new_span.clone()]))
    else {
        return [vec![old_span], vec![new_span]];
    };
    let (mut old_at, mut new_at, mut ranges) = (old_span.start, new_span.start, [Vec::new(), Vec::new()]);
    let (mut old_rest, mut new_rest) = (old_words.iter(), new_words.iter());
    for op in capture_diff_slices_deadline(Algorithm::Myers, &old_words, &new_words, Some(deadline)) {
        let old_end =
            old_at + old_rest.by_ref().take(op.old_range().len()).map(|word| word.len()).sum::<usize>();
        let new_end =
            new_at + new_rest.by_ref().take(op.new_range().len()).map(|word| word.len()).sum::<usize>();
        if op.tag() != DiffTag::Equal {
            let [removed, added] = narrow([old, new], [old_at..old_end, new_at..new_end]);
            ranges[0].push(removed);
            ranges[1].push(added);
        }
        (old_at, new_at) = (old_end, new_end);
    }
    ranges
}

/// Leaves out what both ranges begin and end with, but keeps short words whole.
fn narrow([old, new]: [&str; 2], [old_range, new_range]: [Range<usize>; 2]) -> [Range<usize>; 2] {
    let (old, new) = (&old[old_range.clone()], &new[new_range.clone()]);
    let head = common_bytes(old.chars(), new.chars());
    let tail = common_bytes(old[head..].chars().rev(), new[head..].chars().rev());
    let changed = [old, new].map(|text| &text[head..text.len() - tail]);
    let head = head - word_rest(old[..head].chars().rev(), changed.map(|text| text.chars().next()));
    let tail =
        tail - word_rest(old[old.len() - tail..].chars(), changed.map(|text| text.chars().next_back()));
    [old_range, new_range].map(|range| range.start + head..range.end - tail)
}

/// How many bytes of `equal` belong to a short word together with one of the changed characters beside it.
fn word_rest(equal: impl Iterator<Item = char>, beside: [Option<char>; 2]) -> usize {
    let bytes = equal.take_while(|c| c.is_alphanumeric()).map(char::len_utf8).sum();
    match bytes <= WORD_REST_BYTES_MAX && beside.into_iter().flatten().any(char::is_alphanumeric) {
        true => bytes,
        false => 0,
    }
}

fn common_bytes(old: impl Iterator<Item = char>, new: impl Iterator<Item = char>) -> usize {
    old.zip(new).take_while(|(old, new)| old == new).map(|(same, _)| same.len_utf8()).sum()
}

/// Runs of letters and digits, and all other characters one by one. `None` if they are too many.
fn words(mut text: &str) -> Option<Vec<&str>> {
    let mut words = Vec::new();
    while let Some(first) = text.chars().next() {
        let run_bytes = text.find(|c: char| !c.is_alphanumeric()).unwrap_or(text.len());
        let run;
        (run, text) = text.split_at(run_bytes.max(first.len_utf8()));
        match run.len() > 2 * KEPT_CHARS {
            // As one word, it could be cut where it differs.
            true => words.extend(run.split_inclusive(|_| true).take(WORDS_MAX + 1)),
            false => words.push(run),
        }
        if words.len() > WORDS_MAX {
            return None;
        }
    }
    Some(words)
}

/// The [`crate::DiffLine::parts`] of a line that begins at `offset` in the text whose `changes` are given.
pub(crate) fn parts(line: &str, offset: usize, changes: &[Range<usize>]) -> Vec<String> {
    let is_long = line.len() > WHOLE_LINE_BYTES_MAX;
    let show = |text: &str, head, tail| if is_long { cut(text, head, tail) } else { text.to_owned() };
    let end = offset + line.len();
    let mut changes = changes.iter().filter(|change| change.start <= end && change.end >= offset);
    let (mut parts, mut at) = (Vec::new(), 0);
    while let Some(change) = changes.next() {
        if parts.iter().map(String::len).sum::<usize>() >= CUT_LINE_BYTES_MAX {
            parts.push(format!("… (changes not shown: {})", 1 + changes.count()));
            return parts;
        }
        let change = change.start.saturating_sub(offset)..change.end.min(end) - offset;
        parts.push(show(&line[at..change.start], if parts.is_empty() { 0 } else { KEPT_CHARS }, KEPT_CHARS));
        at = change.end;
        parts.push(show(&line[change], KEPT_CHARS, KEPT_CHARS));
    }
    parts.push(show(&line[at..], if parts.is_empty() { WHOLE_LINE_BYTES_MAX } else { KEPT_CHARS }, 0));
    parts
}

/// Keeps `head` characters at the start and `tail` at the end.
fn cut(text: &str, head: usize, tail: usize) -> String {
    let head_end = text.chars().take(head).map(char::len_utf8).sum::<usize>();
    let tail_start = text.len() - text.chars().rev().take(tail).map(char::len_utf8).sum::<usize>();
    match head_end < tail_start {
        true => format!("{}…{}", &text[..head_end], &text[tail_start..]),
        false => text.to_owned(),
    }
}
