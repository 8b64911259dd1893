//! Encodes a watch as server-sent events (HTML standard, section 9.2.6).
//!
//! Invariant: an `id` is a revision whose events are complete, so a client never resumes inside one.

use std::io::Write;

use bytes::Bytes;
use vaultdb_actors::WatchEvents;
use vaultdb_kv::{KeyEvent, Revision, Versioned};

use crate::problem::{Code, Problem};
use crate::response::list_json::{escape_line_breaks, push_bytes, push_lease, INFALLIBLE};

/// The longest `id` line, and the empty line after it.
const ID_BYTES_MAX: usize = 26;

/// At least the size of [`changes`].
pub(crate) fn changes_bytes(events: &WatchEvents, with_before: bool) -> usize {
    events.iter().map(|event| event.encoded(with_before, change).len() + ID_BYTES_MAX).sum()
}

pub(crate) fn changes(events: &WatchEvents, with_before: bool) -> Bytes {
    let mut out = Vec::with_capacity(changes_bytes(events, with_before));
    for (index, event) in events.iter().enumerate() {
        out.extend_from_slice(event.encoded(with_before, change));
        if events.get(index + 1).map_or(!event.is_continued(), |next| next.revision > event.revision) {
            writeln!(out, "id: {}", event.revision).expect(INFALLIBLE);
        }
        out.push(b'\n');
    }
    out.into()
}

pub(crate) fn progress(revision: Revision) -> Bytes {
    format!("event: progress\ndata: {{\"revision\":{revision}}}\nid: {revision}\n\n").into()
}

pub(crate) fn failure(problem: &Problem) -> Bytes {
    let name = if problem.code == Code::Compacted { "compacted" } else { "error" };
    [format!("event: {name}\ndata: ").as_bytes(), &problem.to_json(None), b"\n"].concat().into()
}

/// The lines that are the same for all watchers.
fn change(event: &KeyEvent, with_before: bool) -> Bytes {
    let name = if event.after.is_some() { "set" } else { "delete" };
    let mut out = format!("event: {name}\ndata: {{").into_bytes();
    push_bytes("key", event.key.as_bytes(), &mut out);
    out.push(b',');
    match &event.after {
        Some(after) => push_version(after, &mut out),
        None => write!(out, "\"revision\":{}", event.revision).expect(INFALLIBLE),
    }
    write!(out, ",\"time_ms\":{}", event.time_ms).expect(INFALLIBLE);
    if let Some(before) = event.before.as_ref().filter(|_| with_before) {
        out.extend_from_slice(b",\"before\":{");
        push_version(before, &mut out);
        out.push(b'}');
    }
    out.extend_from_slice(b"}\n");
    escape_line_breaks(&mut out, 0);
    out.into_boxed_slice().into()
}

fn push_version(Versioned { value, revision, created, version, lease }: &Versioned, out: &mut Vec<u8>) {
    push_bytes("value", value, out);
    write!(out, ",\"revision\":{revision},\"created\":{created},\"version\":{version}").expect(INFALLIBLE);
    push_lease(*lease, out);
}
