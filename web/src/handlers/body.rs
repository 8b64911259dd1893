//! Reads request bodies within their size limit and deadline, and at a minimum rate.

use std::time::Instant;

use actix_web::dev::Payload;
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE};
use vaultdb_edge::{collect_body, BodyError, Permit};

use crate::problem::{Code, Problem};
use crate::worker::{Call, Worker};

/// Bytes that are allocated because a `Content-Length` header announces them.
const PREALLOCATE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit {
    pub(crate) bytes_max: usize,
    /// Code of the error for a larger body.
    pub(crate) code: Code,
    /// What the error calls the body, or what to do without one.
    pub(crate) noun: &'static str,
}

/// Enough for a few names and addresses.
pub(crate) const SMALL_BODY: BodyLimit =
    BodyLimit { bytes_max: 64 * 1024, code: Code::BodyTooLarge, noun: "the body" };
/// A body such as `{"dry_run":true}` must not be ignored by a route that reads only its query.
pub(crate) const NO_BODY: BodyLimit =
    BodyLimit { bytes_max: 0, code: Code::BodyTooLarge, noun: "its parameters into the query" };

impl BodyLimit {
    fn exceeded(self, bytes: Option<u64>) -> Problem {
        let Self { bytes_max, code, noun } = self;
        let size = bytes.map_or_else(|| "more".to_owned(), |bytes| bytes.to_string());
        let detail = match bytes_max {
            0 => format!("this route takes no body: put {noun}"),
            _ => format!("{noun} has {size} bytes, the limit is {bytes_max}"),
        };
        Problem::new(code, detail).with_limit(bytes_max as u64)
    }
}

/// Copies the whole body: the pieces that actix hands over share its read buffers, and would keep these in
/// memory for as long as the value is cached.
///
/// # Errors
/// 413 with the limit's code (at once if `Content-Length` exceeds it), 408 at the deadline or below the minimum rate,
/// 415 for a content encoding, 429 if all bodies or all slow ones exceed their limit, 400 for a broken transfer, 401 if
/// the token has ended meanwhile.
pub(crate) async fn read_body(
    worker: &Worker,
    call: &Call<'_>,
    payload: Payload,
    limit: BodyLimit,
    permit: impl Into<Option<&Permit>>,
    deadline: Instant,
) -> Result<Vec<u8>, Problem> {
    let headers = call.http.headers();
    // A compressed value would be stored as sent and returned without its `Content-Encoding`.
    let encoding = headers.get(CONTENT_ENCODING);
    if encoding.is_some_and(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        let detail = "Content-Encoding is not supported: send the body uncompressed";
        return Err(Problem::new(Code::UnsupportedMediaType, detail));
    }
    // A part of an upload would replace the whole value (RFC 9110, section 14.5).
    if headers.contains_key(CONTENT_RANGE) {
        return Err(Problem::new(
            Code::InvalidParameter,
            "header content-range: not supported, send the whole body",
        ));
    }
    let announced = headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<u64>().ok());
    if let Some(bytes) = announced.filter(|bytes| *bytes > limit.bytes_max as u64) {
        return Err(limit.exceeded(Some(bytes)));
    }
    let preallocate = announced.map_or(0, |bytes| bytes.min(PREALLOCATE_BYTES_MAX as u64) as usize);
    let body =
        collect_body(payload, limit.bytes_max, permit.into(), Vec::with_capacity(preallocate), deadline);
    let body = body.await.map_err(|error| match error {
        BodyError::Broken(error) => {
            Problem::new(Code::InvalidParameter, format!("the body could not be read: {error}"))
        }
        BodyError::TooLarge => limit.exceeded(None),
        BodyError::TooSlow => Problem::new(
            Code::RequestTimeout,
            "the body arrived too slowly, or not within the request's timeout",
        ),
        BodyError::Overload(overload) => overload.into(),
    })?;
    call.recheck_token(worker).await.map(|()| body)
}
