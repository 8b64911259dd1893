//! Headers that make a write conditional or repeatable: `If-Match`, `If-None-Match` (RFC 9110, section 13.1) and
//! `Idempotency-Key`.
//!
//! Invariant: such a header is honoured in full or refused. A client that relies on a condition which nobody
//! checks loses updates.

use actix_web::http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};
use vaultdb_kv::etag::revision_of_etag;
use vaultdb_kv::limits::CONDITION_TAGS_MAX;
use vaultdb_kv::{Command, Condition, ConditionalWrite, IdempotencyKey, Revision, Write};

use crate::problem::{Code, Problem};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

#[derive(Debug, Default)]
pub(crate) struct Preconditions {
    conditions: Vec<Condition>,
    idempotency_key: Option<IdempotencyKey>,
}

impl Preconditions {
    /// # Errors
    /// 400 `invalid_parameter` naming the header.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Self, Problem> {
        let mut preconditions = Preconditions::default();
        if headers.contains_key(IF_MATCH) {
            preconditions.conditions.push(match read_tags(headers, &IF_MATCH)? {
                Tags::Any => Condition::Present,
                Tags::Revisions(revisions) => Condition::Revisions(revisions),
            });
        }
        if headers.contains_key(IF_NONE_MATCH) {
            preconditions.conditions.push(match read_tags(headers, &IF_NONE_MATCH)? {
                Tags::Any => Condition::Absent,
                Tags::Revisions(revisions) => Condition::NotRevisions(revisions),
            });
        }
        let mut keys = headers.get_all(IDEMPOTENCY_KEY);
        if let Some(value) = keys.next() {
            if keys.next().is_some() {
                return Err(invalid_header(&IDEMPOTENCY_KEY, "given more than once"));
            }
            // Replaced bytes are outside of visible ASCII, so the key is refused.
            let key = IdempotencyKey::new(String::from_utf8_lossy(value.as_bytes()));
            let key = key.map_err(|bad| invalid_header(&IDEMPOTENCY_KEY, bad.to_string()))?;
            preconditions.idempotency_key = Some(key);
        }
        Ok(preconditions)
    }

    /// # Errors
    /// 400 `invalid_parameter` if there is a condition: a write of many keys has no single revision.
    pub(crate) fn refuse_conditions(&self) -> Result<(), Problem> {
        let name = match self.conditions.first() {
            None => return Ok(()),
            Some(Condition::Revisions(_) | Condition::Present) => IF_MATCH,
            Some(Condition::NotRevisions(_) | Condition::Absent) => IF_NONE_MATCH,
        };
        Err(invalid_header(
            &name,
            "a write of several keys does not support conditions: use \"if\" in POST /v1/txn",
        ))
    }

    /// # Errors
    /// As [`Preconditions::refuse_conditions`].
    pub(crate) fn into_idempotency_key(self) -> Result<Option<IdempotencyKey>, Problem> {
        self.refuse_conditions().map(|()| self.idempotency_key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.idempotency_key.is_none()
    }

    pub(crate) fn has_conditions(&self) -> bool {
        !self.conditions.is_empty()
    }

    pub(crate) fn has_idempotency_key(&self) -> bool {
        self.idempotency_key.is_some()
    }

    pub(crate) fn into_command(self, write: Write) -> Command {
        if self.is_empty() {
            return write.into();
        }
        let conditional = ConditionalWrite::new(write, self.conditions, self.idempotency_key);
        Command::ConditionalWrite(Box::new(conditional))
    }
}

/// Whether `If-None-Match` of a read contains this revision. Tags of other servers are ignored.
pub(crate) fn is_not_modified(headers: &HeaderMap, revision: Revision) -> bool {
    let matches = |tag: &str| tag == "*" || revision_of_etag(tag) == Some(revision);
    let values = headers.get_all(IF_NONE_MATCH).filter_map(|value| value.to_str().ok());
    values.flat_map(|text| text.split(',')).any(|tag| matches(tag.trim()))
}

/// For routes without support for preconditions.
///
/// # Errors
/// 400 `invalid_parameter` naming the header.
pub(crate) fn refuse_preconditions(headers: &HeaderMap) -> Result<(), Problem> {
    match [IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY].iter().find(|name| headers.contains_key(*name)) {
        Some(name) => Err(invalid_header(name, "not supported on this route, so nothing was done")),
        None => Ok(()),
    }
}

fn invalid_header(name: &HeaderName, reason: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidParameter, format!("header {name}: {reason}"))
}

enum Tags {
    /// `*`
    Any,
    Revisions(Vec<Revision>),
}

/// Reads `*` or a list of entity tags, which may span several header lines.
fn read_tags(headers: &HeaderMap, name: &HeaderName) -> Result<Tags, Problem> {
    let mut revisions = Vec::new();
    let mut wildcards = 0;
    for value in headers.get_all(name) {
        let text = value.to_str().map_err(|_| invalid_header(name, "has bytes that are not ASCII"))?;
        // Empty list elements are ignored (RFC 9110, section 5.6.1.2).
        for tag in text.split(',').map(str::trim).filter(|tag| !tag.is_empty()) {
            match tag {
                "*" => wildcards += 1,
                tag => revisions.push(read_revision(name, tag)?),
            }
        }
    }
    match (wildcards, revisions.len()) {
        (1, 0) => Ok(Tags::Any),
        (0, 1..=CONDITION_TAGS_MAX) => Ok(Tags::Revisions(revisions)),
        (0, 0) => Err(invalid_header(name, "is empty")),
        (0, _) => {
            let limit = CONDITION_TAGS_MAX as u64;
            Err(invalid_header(name, format!("has more than {limit} tags")).with_limit(limit))
        }
        (_, _) => Err(invalid_header(name, "* cannot be combined with other tags")),
    }
}

/// Reads a revision in quotes.
fn read_revision(name: &HeaderName, tag: &str) -> Result<Revision, Problem> {
    let shown = || tag.chars().take(64).collect::<String>().escape_debug().to_string();
    let refused = || format!("{} is not a valid ETag: use \"<revision>\" in quotes", shown());
    revision_of_etag(tag).ok_or_else(|| invalid_header(name, refused()))
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;

    fn read(lines: &[(&str, &str)]) -> Result<Preconditions, Problem> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            let name = HeaderName::from_bytes(name.as_bytes()).expect("a name");
            headers.append(name, HeaderValue::from_bytes(value.as_bytes()).expect("a value"));
        }
        Preconditions::read(&headers)
    }

    /// Lists may span several lines, and both headers may be given.
    #[test]
    fn reads_preconditions() {
        let all = [("if-match", " \"3\" , , \"5\""), ("if-match", "\"8\""), ("if-none-match", "*")];
        let preconditions = read(&all).expect("valid");
        assert_eq!(preconditions.conditions, [Condition::Revisions(vec![3, 5, 8]), Condition::Absent]);
        let preconditions = read(&[("if-match", "*"), ("if-none-match", "\"0\"")]).expect("valid");
        assert_eq!(preconditions.conditions, [Condition::Present, Condition::NotRevisions(vec![0])]);
        let preconditions = read(&[("idempotency-key", "\"8e03978e-40d5\"!")]).expect("valid");
        assert_eq!(
            preconditions.idempotency_key.as_ref().map(IdempotencyKey::as_str),
            Some("\"8e03978e-40d5\"!")
        );
        let many = vec!["\"1\""; CONDITION_TAGS_MAX].join(",");
        assert!(read(&[("if-match", &many)]).is_ok());
        assert!(!read(&[]).expect("none").has_idempotency_key());
    }

    /// A malformed header is refused by name.
    #[test]
    fn refuses_preconditions_that_are_malformed() {
        let too_many = vec!["\"1\""; CONDITION_TAGS_MAX + 1].join(",");
        let tags = [
            "",
            ",",
            "3",
            "\"",
            "\"\"",
            "\"a\"",
            "\"07\"",
            "\"+7\"",
            "\"-1\"",
            "\"1\" \"2\"",
            "W/3",
            "w/\"3\"",
            "*, \"3\"",
            "*,*",
            "**",
            "\"18446744073709551616\"",
            "\u{e9}",
            &too_many,
        ];
        for tag in tags {
            for name in ["if-match", "if-none-match"] {
                let problem = read(&[(name, tag)]).expect_err(tag);
                assert_eq!(problem.code, Code::InvalidParameter);
                assert!(problem.detail.contains(name), "{tag}: {}", problem.detail);
            }
        }
        let long = "k".repeat(129);
        for key in ["", "a b", "\u{e9}", &long] {
            let problem = read(&[("idempotency-key", key)]).expect_err(key);
            assert!(problem.detail.contains("idempotency-key"), "{}", problem.detail);
        }
        assert!(read(&[("idempotency-key", "a"), ("idempotency-key", "a")]).is_err());
    }
}
