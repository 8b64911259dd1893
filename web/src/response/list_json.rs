//! Encodes the items of a listing as JSON, directly from the store's buffers.

use std::io::Write;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use memchr::memchr2;
use vaultdb_kv::{Attribution, AuthorName, LeaseId, ListItem, Note, Page, Revision};

const PAGE_START: &[u8] = b"{\"items\":[";
pub(crate) const INFALLIBLE: &str = "writing to a vector cannot fail";

/// Appends an item to a page that [`finish_page`] completes.
pub(crate) fn push_element(item: &ListItem<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(if out.is_empty() { PAGE_START } else { b"," });
    push_object(item, out);
}

/// Appends an item as a line of its own.
pub(crate) fn push_line(item: &ListItem<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    push_object(item, out);
    escape_line_breaks(out, start);
    out.push(b'\n');
}

/// Escapes the line breaks of Unicode in the JSON from `start` on. JSON allows them in a string, but requests and httpx would split
/// a line of a stream there.
pub(crate) fn escape_line_breaks(out: &mut Vec<u8>, start: usize) {
    // In UTF-8, each of the three begins with one of these bytes.
    if memchr2(0xC2, 0xE2, &out[start..]).is_none() {
        return;
    }
    let mut json = String::from_utf8(out.split_off(start)).expect("JSON is UTF-8");
    for (line_break, escape) in [('\u{85}', r"\u0085"), ('\u{2028}', r"\u2028"), ('\u{2029}', r"\u2029")] {
        if json.contains(line_break) {
            json = json.replace(line_break, escape);
        }
    }
    out.extend_from_slice(json.as_bytes());
}

/// Completes the answer whose items [`push_element`] wrote.
pub(crate) fn finish_page(page: Page, next: Option<&str>, revision: Revision) -> Vec<u8> {
    let mut json = page.body;
    if json.is_empty() {
        json.extend_from_slice(PAGE_START);
    }
    json.extend_from_slice(b"],\"next\":");
    serde_json::to_writer(&mut json, &next).expect(INFALLIBLE);
    writeln!(json, ",\"revision\":{revision}}}").expect(INFALLIBLE);
    json
}

fn push_object(item: &ListItem<'_>, out: &mut Vec<u8>) {
    out.push(b'{');
    push_bytes("key", item.key, out);
    if let Some(value) = item.value {
        out.push(b',');
        push_bytes("value", value, out);
    }
    write!(out, ",\"revision\":{}", item.revision).expect(INFALLIBLE);
    push_lease(item.lease, out);
    if !item.attribution.is_empty() {
        push_attribution(Attribution::decode(item.attribution).unwrap_or_default(), out);
    }
    if item.is_folder() {
        out.extend_from_slice(b",\"folder\":true");
    }
    out.push(b'}');
}

fn push_attribution(Attribution { time_ms, author, note }: Attribution, out: &mut Vec<u8>) {
    if time_ms > 0 {
        write!(out, ",\"time_ms\":{time_ms}").expect(INFALLIBLE);
    }
    let texts =
        [("author", author.as_ref().map(AuthorName::as_str)), ("note", note.as_ref().map(Note::as_str))];
    for (name, text) in texts {
        if let Some(text) = text {
            out.push(b',');
            push_bytes(name, text.as_bytes(), out);
        }
    }
}

pub(crate) fn push_lease(lease: Option<LeaseId>, out: &mut Vec<u8>) {
    if let Some(id) = lease {
        write!(out, ",\"lease\":\"{id}\"").expect(INFALLIBLE);
    }
}

/// Writes UTF-8 as `"name":"text"`, and other bytes as `"name_base64":"…"`.
pub(crate) fn push_bytes(name: &str, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    match std::str::from_utf8(bytes) {
        Ok(text) => {
            out.extend_from_slice(b"\":");
            serde_json::to_writer(out, text).expect(INFALLIBLE);
        }
        Err(_) => {
            out.extend_from_slice(b"_base64\":\"");
            let start = out.len();
            out.resize(start + bytes.len().div_ceil(3) * 4, 0);
            STANDARD.encode_slice(bytes, &mut out[start..]).expect("base64 takes 4 bytes per 3, padded");
            out.push(b'"');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(items: &[(&[u8], Option<&[u8]>)], next: Option<&str>) -> String {
        let mut page = Page::empty();
        for (revision, (key, value)) in items.iter().enumerate() {
            let revision = revision as u64 + 1;
            push_element(
                &ListItem {
                    key,
                    value: *value,
                    revision,
                    created: revision,
                    version: 1,
                    lease: None,
                    attribution: &[],
                },
                &mut page.body,
            );
        }
        String::from_utf8(finish_page(page, next, 9)).expect("text").trim_end().to_owned()
    }

    /// Text is escaped, other bytes are in base64, and an empty value differs from a missing one.
    #[test]
    fn items_as_json() {
        assert_eq!(page(&[], None), r#"{"items":[],"next":null,"revision":9}"#);
        let items: [(&[u8], Option<&[u8]>); 4] = [
            (b"a\"\n", Some(b"")),
            ("é".as_bytes(), None),
            (b"\xff", Some(b"\0\x01")),
            (b"k", Some(b"\xff\xfe\xfd\xfc")),
        ];
        let want = concat!(
            r#"{"items":[{"key":"a\"\n","value":"","revision":1},{"key":"é","revision":2},"#,
            r#"{"key_base64":"/w==","value":"\u0000\u0001","revision":3},"#,
            r#"{"key":"k","value_base64":"//79/A==","revision":4}],"next":"c","revision":9}"#,
        );
        assert_eq!(page(&items, Some("c")), want);
        let mut lines = Vec::new();
        push_line(
            &ListItem {
                key: b"k",
                value: Some(b"v"),
                revision: 3,
                created: 3,
                version: 1,
                lease: None,
                attribution: &[],
            },
            &mut lines,
        );
        assert_eq!(lines, b"{\"key\":\"k\",\"value\":\"v\",\"revision\":3}\n");
    }
}
