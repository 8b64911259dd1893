//! Query parameters of a listing, besides those of every read.

use bytes::Bytes;
use vaultdb_kv::limits::{LIST_ITEMS_DEFAULT, LIST_ITEMS_MAX};
use vaultdb_kv::{ListQuery, Revision, Search};

use crate::problem::{Code, Problem};
use crate::request::cursor::{BadCursor, Cursor};
use crate::request::query::{
    decode, find_bytes, find_flag, pairs, parse_bool, parse_bytes, parse_revision, set_once,
};

/// An empty key, prefix or cursor counts as not given.
#[derive(Debug, Default)]
pub(crate) struct ListParams {
    prefix: Option<Bytes>,
    start: Option<Bytes>,
    end: Option<Bytes>,
    separator: Option<Bytes>,
    search: Option<Search>,
    reverse: Option<bool>,
    keys_only: Option<bool>,
    authors: Option<bool>,
    revision: Option<Revision>,
    /// Most items of a page or a stream.
    pub(crate) limit: Option<usize>,
    pub(crate) cursor: Option<Bytes>,
}

impl ListParams {
    /// # Errors
    /// 400 `invalid_parameter` for a malformed or repeated parameter.
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Self::default();
        for pair in pairs(query) {
            let (name, value) = pair?;
            match &*name {
                "prefix" => set_once(&mut params.prefix, "prefix", parse_bytes("prefix", value)?)?,
                "start" => set_once(&mut params.start, "start", parse_bytes("start", value)?)?,
                "end" => set_once(&mut params.end, "end", parse_bytes("end", value)?)?,
                "separator" => {
                    set_once(&mut params.separator, "separator", parse_bytes("separator", value)?)?
                }
                "reverse" => set_once(&mut params.reverse, "reverse", parse_bool("reverse", value)?)?,
                "keys_only" => set_once(&mut params.keys_only, "keys_only", parse_bool("keys_only", value)?)?,
                "authors" => set_once(&mut params.authors, "authors", parse_bool("authors", value)?)?,
                "revision" => set_once(&mut params.revision, "revision", parse_revision(value)?)?,
                "limit" => set_once(&mut params.limit, "limit", parse_limit(&decode(value)?)?)?,
                "cursor" => set_once(&mut params.cursor, "cursor", parse_bytes("cursor", value)?)?,
                _ => {}
            }
        }
        for bytes in [
            &mut params.prefix,
            &mut params.start,
            &mut params.end,
            &mut params.separator,
            &mut params.cursor,
        ] {
            *bytes = bytes.take().filter(|bytes| !bytes.is_empty());
        }
        Ok(params)
    }

    /// Also reads the parameters of a search.
    pub(crate) fn parse_search(query: Option<&str>) -> Result<Self, Problem> {
        let params = Self::parse(query)?;
        let text = find_bytes(query, "text")?.filter(|text| !text.is_empty());
        if text.is_none() && params.cursor.is_none() {
            return Err(Problem::parameter("text", "is required and must not be empty"));
        }
        let ignores_case = find_flag(query, "ignore_case")?;
        let search = text.map(|text| Search::new(&text, ignores_case));
        Ok(Self { search, ..params })
    }

    /// The range that a new listing covers.
    pub(crate) fn query(&self) -> ListQuery {
        ListQuery {
            revision: self.revision,
            prefix: self.prefix.clone().unwrap_or_default(),
            start: self.start.clone().unwrap_or_default(),
            end: self.end.clone(),
            reverse: self.reverse.unwrap_or_default(),
            keys_only: self.keys_only.unwrap_or_default(),
            separator: self.separator.clone(),
            search: self.search.clone(),
            within: None,
            omits_blobs: false,
            with_attribution: self.authors.unwrap_or_default(),
        }
    }

    /// # Errors
    /// 400 `invalid_parameter` with the limit if more is asked for.
    pub(crate) fn page_items_max(&self) -> Result<usize, Problem> {
        match self.limit {
            Some(limit) if limit > LIST_ITEMS_MAX => Err(limit_out_of_range()),
            given => Ok(given.unwrap_or(LIST_ITEMS_DEFAULT)),
        }
    }

    /// # Errors
    /// 400 `invalid_parameter` for a malformed cursor, 410 `cursor_expired` for one of another version.
    pub(crate) fn cursor(&self) -> Result<Option<Cursor>, Problem> {
        let decoded = self.cursor.as_ref().map(|text| Cursor::decode(text)).transpose();
        decoded.map_err(|bad| match bad {
            BadCursor::Malformed => {
                Problem::parameter("cursor", "is incomplete or was not created by VaultDB")
            }
            BadCursor::OtherVersion => cursor_expired("is from another release"),
        })
    }

    /// A request with a cursor may repeat the parameters of its listing, but not change them.
    ///
    /// # Errors
    /// 400 `invalid_parameter`.
    pub(crate) fn check_unchanged(&self, query: &ListQuery) -> Result<(), Problem> {
        let bytes = [
            ("prefix", &self.prefix, Some(&query.prefix)),
            ("start", &self.start, Some(&query.start)),
            ("end", &self.end, query.end.as_ref()),
            ("separator", &self.separator, query.separator.as_ref()),
        ];
        let flags = [
            ("reverse", self.reverse, query.reverse),
            ("keys_only", self.keys_only, query.keys_only),
            ("authors", self.authors, query.with_attribution),
        ];
        let changed_bytes = bytes.iter().find(|(_, given, own)| given.is_some() && given.as_ref() != *own);
        let changed_flag = flags.iter().find(|(_, given, own)| given.is_some_and(|given| given != *own));
        let changed_search = (self.search.is_some() && self.search != query.search).then_some("text");
        match changed_bytes
            .map(|(name, ..)| *name)
            .or(changed_flag.map(|(name, ..)| *name))
            .or(changed_search)
        {
            Some(name) => Err(Problem::parameter(name, "differs from the listing that the cursor continues")),
            None => Ok(()),
        }
    }
}

pub(crate) fn cursor_expired(reason: &str) -> Problem {
    Problem::new(Code::CursorExpired, format!("the cursor {reason}: start the listing again"))
}

fn limit_out_of_range() -> Problem {
    let reason = format!("must be from 1 to {LIST_ITEMS_MAX}");
    Problem::parameter("limit", reason).with_limit(LIST_ITEMS_MAX as u64)
}

fn parse_limit(text: &str) -> Result<usize, Problem> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // A number that does not fit is a large one.
    let limit = is_number.then(|| text.parse().unwrap_or(usize::MAX));
    limit.filter(|limit| *limit > 0).ok_or_else(limit_out_of_range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> ListParams {
        ListParams::parse(Some(query)).expect(query)
    }

    /// Bytes are decoded once, empty ones count as not given, and other parameters are ignored.
    #[test]
    fn reads_parameters() {
        let params =
            parse("prefix=a%2F%00&start=%FF&end=b+c%2B&reverse=true&keys_only=false&limit=7&timeout=x");
        let query = params.query();
        assert_eq!((&query.prefix[..], &query.start[..]), (&b"a/\0"[..], &b"\xff"[..]));
        assert_eq!(query.end.as_deref(), Some(&b"b c+"[..]));
        assert!(query.reverse && !query.keys_only);
        assert_eq!(params.page_items_max().expect("within"), 7);
        let empty = parse("prefix=&start=&end=&cursor=&%6cimit=10000");
        assert_eq!((empty.query(), empty.cursor.is_some()), (ListQuery::default(), false));
        assert_eq!(empty.page_items_max().expect("within"), 10_000);
        let none = parse("");
        assert_eq!((none.page_items_max().expect("default"), none.limit), (1_000, None));
        assert_eq!(parse("limit=99999999999999999999999").limit, Some(usize::MAX));
    }
}
