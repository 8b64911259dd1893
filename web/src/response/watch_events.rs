//! Encodes a watch as server-sent events (HTML standard, section 9.2.6).
//!
//! Invariant: an `id` is a revision whose events are complete, so a client never resumes inside one.

use std::io::Write;

use bytes::Bytes;
use vaultdb_actors::WatchEvents;
use vaultdb_kv::{KeyBounds, KeyEvent, Revision, Versioned};

use crate::problem::{Code, Problem};
use crate::response::list_json::{escape_line_breaks, push_bytes, push_lease, INFALLIBLE};

/// The longest `id` line, and the empty line after it.
const ID_BYTES_MAX: usize = 26;

/// Encodes the changes of one watch.
pub(crate) struct Encoder {
    with_before: bool,
    /// If there are any prefixes, the keys outside them are left out.
    prefixes: Vec<KeyBounds>,
    /// Whether events were sent whose revision has no `id` yet.
    is_within_revision: bool,
}

impl Encoder {
    pub(crate) fn new(with_before: bool, prefixes: Vec<KeyBounds>) -> Self {
        Self { with_before, prefixes, is_within_revision: false }
    }

    /// Returns about the size of [`Encoder::changes`].
    pub(crate) fn bytes(&self, events: &WatchEvents) -> usize {
        let wanted = events.iter().filter(|event| self.wants(event));
        wanted.map(|event| event.encoded(self.with_before, change).len() + ID_BYTES_MAX).sum()
    }

    /// Encodes the next events of the watch. The result is empty if they have nothing for the client.
    pub(crate) fn changes(&mut self, events: &WatchEvents) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes(events));
        for (index, event) in events.iter().enumerate() {
            let ends_revision =
                events.get(index + 1).map_or(!event.is_continued(), |next| next.revision > event.revision);
            if self.wants(event) {
                out.extend_from_slice(event.encoded(self.with_before, change));
                if ends_revision {
                    writeln!(out, "id: {}", event.revision).expect(INFALLIBLE);
                }
                out.push(b'\n');
                self.is_within_revision = !ends_revision;
            } else if ends_revision && std::mem::take(&mut self.is_within_revision) {
                out.extend_from_slice(&progress(event.revision));
            }
        }
        out.into()
    }

    fn wants(&self, event: &KeyEvent) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| prefix.contains(event.key.as_bytes()))
    }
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
