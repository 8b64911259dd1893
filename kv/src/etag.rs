//! Reads the revision in an `ETag`, also after a proxy has marked it.

use crate::key::Revision;

/// Apache and Caddy append the encoding to the tag of a response that they compress.
const ENCODING_SUFFIXES: [&str; 4] = ["-gzip", "-br", "-zstd", "-deflate"];

/// Returns `None` for a tag that does not come from a node.
///
/// nginx and HAProxy mark the tag of a response that they compress as weak. Its revision still names exactly one value. So a weak
/// tag counts in `If-Match` too, although RFC 9110, section 13.1.1, says otherwise.
pub fn revision_of_etag(tag: &str) -> Option<Revision> {
    let quoted = tag.strip_prefix("W/").unwrap_or(tag);
    let text = quoted.strip_prefix('"')?.strip_suffix('"')?;
    let digits = ENCODING_SUFFIXES.iter().find_map(|suffix| text.strip_suffix(suffix)).unwrap_or(text);
    // Tags are compared by character, so "07" and "+7" are not "7".
    let is_canonical = digits == "0" || !digits.starts_with(['0', '+']);
    digits.parse().ok().filter(|_| is_canonical)
}
