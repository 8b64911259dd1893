//! Reads request bodies within their size limit and deadline, and at a minimum rate.

use std::time::{Duration, Instant};

use actix_web::dev::Payload;
use actix_web::http::header::{HeaderMap, CONTENT_ENCODING, CONTENT_LENGTH};
use futures::StreamExt;
use tokio::time::timeout_at;

use crate::admission::Permit;
use crate::problem::{Code, Problem};

/// Bytes that are allocated because a `Content-Length` header announces them.
const PREALLOCATE_BYTES_MAX: usize = 64 * 1024;
/// A body that pauses for this long, or takes longer than [`FAST_BODY_MAX`], makes its request a waiting one.
const PAUSE_MAX: Duration = Duration::from_millis(200);
const FAST_BODY_MAX: Duration = Duration::from_secs(1);
/// Bytes per second that a body must have on average, once it has taken longer than [`SLOW_BODY_GRACE`].
const RATE_MIN: u32 = 32 * 1024;
const SLOW_BODY_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit {
    pub(crate) bytes_max: usize,
    /// Code of the error for a larger body.
    pub(crate) code: Code,
    /// What the error calls the body.
    pub(crate) noun: &'static str,
}

impl BodyLimit {
    fn exceeded(self, bytes: Option<u64>) -> Problem {
        let Self { bytes_max, code, noun } = self;
        let size = bytes.map_or_else(|| "more".to_owned(), |bytes| bytes.to_string());
        let detail = format!("{noun} has {size} bytes, the limit is {bytes_max}");
        Problem::new(code, detail).with_limit(bytes_max as u64)
    }
}

/// Copies the whole body: the pieces that actix hands over share its read buffers, and would keep these in
/// memory for as long as the value is cached.
///
/// # Errors
/// 413 with the limit's code (at once if `Content-Length` exceeds it), 408 at the deadline or below the minimum rate,
/// 415 for a content encoding, 429 if all bodies or all slow ones exceed their limit, 400 for a broken transfer.
pub(crate) async fn read_body(
    headers: &HeaderMap,
    payload: Payload,
    limit: BodyLimit,
    permit: &Permit,
    deadline: Instant,
) -> Result<Vec<u8>, Problem> {
    // A compressed value would be stored as sent and returned without its `Content-Encoding`.
    let encoding = headers.get(CONTENT_ENCODING);
    if encoding.is_some_and(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        let detail = "Content-Encoding is not supported: send the body uncompressed";
        return Err(Problem::new(Code::UnsupportedMediaType, detail));
    }
    let announced = headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<u64>().ok());
    if let Some(bytes) = announced.filter(|bytes| *bytes > limit.bytes_max as u64) {
        return Err(limit.exceeded(Some(bytes)));
    }
    let preallocate = announced.map_or(0, |bytes| bytes.min(PREALLOCATE_BYTES_MAX as u64) as usize);
    collect(payload, limit, permit, Vec::with_capacity(preallocate), deadline).await
}

async fn collect(
    mut payload: Payload,
    limit: BodyLimit,
    permit: &Permit,
    mut body: Vec<u8>,
    deadline: Instant,
) -> Result<Vec<u8>, Problem> {
    let started = Instant::now();
    let mut is_slow = false;
    loop {
        let patience = match is_slow {
            false => (started.elapsed() + PAUSE_MAX).min(FAST_BODY_MAX),
            true => SLOW_BODY_GRACE + Duration::from_secs(body.len() as u64) / RATE_MIN,
        };
        match timeout_at(deadline.min(started + patience).into(), payload.next()).await {
            Ok(None) => return Ok(body),
            Ok(Some(piece)) => {
                let piece = piece.map_err(|error| {
                    Problem::new(Code::InvalidParameter, format!("the body could not be read: {error}"))
                })?;
                if piece.len() > limit.bytes_max - body.len() {
                    return Err(limit.exceeded(None));
                }
                permit.reserve_body(piece.len())?;
                body.extend_from_slice(&piece);
            }
            Err(_) if is_slow || Instant::now() >= deadline => {
                let detail = "the body arrived too slowly, or not within the request's timeout";
                return Err(Problem::new(Code::RequestTimeout, detail));
            }
            Err(_) => {
                permit.start_waiting()?;
                is_slow = true;
            }
        }
    }
}
