//! Carries the signed requests of object_store to S3, and adds what that crate lacks: checksums that every store takes, long waits
//! that the user is told of, and a look at `IsTruncated`.
//!
//! Invariant: no page of a listing passes for the last one if the store says that more follow.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::prelude::{Engine, BASE64_STANDARD};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::ClientOptions;
use parking_lot::Mutex;
use reqwest::Method;
use vaultdb_kv::Backoff;

use super::authorities::Authorities;
use super::cause::{cause, element, summary};

/// Of any answer but an object. A page of a listing with the longest names has 2 MB.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Not 501, by which a store says that it lacks a feature.
const BUSY_STATUSES: [u16; 6] = [408, 429, 500, 502, 503, 504];
/// These may also come with the status 200 or 400.
const BUSY_CODES: [&str; 3] = ["SlowDown", "InternalError", "RequestTimeout"];
/// A request is signed once, and S3 accepts a signature for 15 minutes.
const RETRY_TIME_MAX: Duration = Duration::from_secs(600);
/// In [`RETRY_TIME_MAX`], that gives pauses from 100 ms to 10 s, and a notice every 30 s.
const FIRST_PAUSE_SHARE: u32 = 6_000;
const LONGEST_PAUSE_SHARE: u32 = 60;
const NOTICE_SHARE: u32 = 20;

#[derive(Debug)]
pub(super) struct Connector {
    /// `None`: those of the system.
    pub authorities: Option<Authorities>,
    pub retry_policy: Option<RetryPolicy>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = match &self.authorities {
            Some(authorities) => HttpClient::new(
                authorities
                    .client(options)
                    .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?,
            ),
            None => ReqwestConnector::default().connect(options)?,
        };
        let (has_answered, told_at) = Default::default();
        Ok(HttpClient::new(Transport { client, retry_policy: self.retry_policy, has_answered, told_at }))
    }
}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    retry_policy: Option<RetryPolicy>,
    /// Until then, a connection that fails points to a wrong address or certificate, which no wait mends.
    has_answered: AtomicBool,
    told_at: Mutex<Option<Instant>>,
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        add_checksum(&mut request).await?;
        let (response, text) = self.send_patiently(&request).await?;
        if is_listing(&request) && response.status().is_success() {
            check_listing(&text).map_err(final_error)?;
        }
        Ok(response)
    }
}

impl Transport {
    /// All requests of an archive can be repeated: objects never change.
    async fn send_patiently(&self, request: &HttpRequest) -> Result<(HttpResponse, String), HttpError> {
        let Some(retry_policy) = self.retry_policy else { return self.send(request).await };
        let mut wait = Wait::begin(retry_policy, &self.told_at);
        loop {
            let cause = match self.send(request).await {
                Ok((response, text)) if is_busy(&response, &text) => {
                    summary(&format!("{}: {text}", response.status()))
                }
                Err(error) if self.has_answered.load(Ordering::Relaxed) => cause(&error),
                outcome => return outcome,
            };
            wait.pause(&cause).await.map_err(final_error)?;
        }
    }

    /// Also returns the text of the answer, unless that is an object.
    async fn send(&self, request: &HttpRequest) -> Result<(HttpResponse, String), HttpError> {
        let response = self.client.execute(request.clone()).await?;
        self.has_answered.store(true, Ordering::Relaxed);
        if request.method() == Method::GET && !is_listing(request) && response.status().is_success() {
            return Ok((response, String::new()));
        }
        let ((head, mut body), mut bytes) = (response.into_parts(), BytesMut::new());
        // An answer that is cut off here is no valid XML.
        while bytes.len() < ANSWER_BYTES_MAX {
            let Some(frame) = body.frame().await else { break };
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        let text = String::from_utf8_lossy(&bytes).into_owned();
        Ok((HttpResponse::from_parts(head, Bytes::from(bytes).into()), text))
    }
}

/// A bucket with Object Lock refuses uploads without a checksum. Every store knows `Content-MD5`, while many refuse the
/// `x-amz-checksum-*` that object_store can send. Unlike those, it needs no signature.
async fn add_checksum(request: &mut HttpRequest) -> Result<(), HttpError> {
    // Amazon's directory buckets, which have sessions, do not take it.
    let is_in_the_way = |name: &str| name.starts_with("x-amz-checksum-") || name == "x-amz-s3session-token";
    if request.method() != Method::PUT || request.headers().keys().any(|name| is_in_the_way(name.as_str())) {
        return Ok(());
    }
    let (mut body, mut hash) = (request.body().clone(), Md5::new());
    while let Some(frame) = body.frame().await {
        hash.update(frame?.into_data().unwrap_or_default());
    }
    let checksum = BASE64_STANDARD.encode(hash.finalize()).parse().expect("base64 is valid in a header");
    request.headers_mut().insert("content-md5", checksum);
    Ok(())
}

fn is_listing(request: &HttpRequest) -> bool {
    request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"))
}

fn is_busy(response: &HttpResponse, text: &str) -> bool {
    BUSY_STATUSES.contains(&response.status().as_u16())
        || element(text, "Code").is_some_and(|code| BUSY_CODES.contains(&code))
}

/// object_store takes any XML without a token for the last page.
fn check_listing(text: &str) -> Result<(), String> {
    let has_token = element(text, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    match element(text, "IsTruncated") {
        Some(flag) if !flag.eq_ignore_ascii_case("false") && !has_token => Err(
            "the object storage truncates the listing without a NextContinuationToken, so objects would be missed: use \
             one that supports ListObjectsV2. To restore, copy the archive into a directory with another tool"
                .into(),
        ),
        None if !text.contains("<ListBucketResult") => {
            Err(summary(&format!("the response is not a listing, so check AWS_ENDPOINT_URL: {text}")))
        }
        _ => Ok(()),
    }
}

/// Of the kind after which object_store does not repeat the request.
fn final_error(cause: String) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Unknown, cause.into())
}

/// How a command waits for object storage that is busy or unreachable.
///
/// Nodes have none: they report the problem at once, and begin again by themselves.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// For each request.
    pub time_max: Duration,
    /// Shows a line to the user.
    pub tell: fn(&str),
}

impl RetryPolicy {
    pub fn telling(tell: fn(&str)) -> Self {
        Self { time_max: RETRY_TIME_MAX, tell }
    }
}

/// The wait of one request.
struct Wait<'t> {
    retry_policy: RetryPolicy,
    began: Instant,
    backoff: Backoff,
    /// Shared, so that many requests at once give one notice.
    told_at: &'t Mutex<Option<Instant>>,
}

impl<'t> Wait<'t> {
    fn begin(retry_policy: RetryPolicy, told_at: &'t Mutex<Option<Instant>>) -> Self {
        let backoff = Backoff::new(
            retry_policy.time_max / FIRST_PAUSE_SHARE,
            retry_policy.time_max / LONGEST_PAUSE_SHARE,
        );
        Self { retry_policy, began: Instant::now(), backoff, told_at }
    }

    /// Returns when the request is to be repeated. The error has the cause, if the time is over.
    async fn pause(&mut self, cause: &str) -> Result<(), String> {
        let RetryPolicy { time_max, tell } = self.retry_policy;
        let Some(left) = time_max.checked_sub(self.began.elapsed()) else {
            return Err(format!("gave up after {}s: {cause}", time_max.as_secs()));
        };
        if self.is_notice_due() {
            tell(&format!("waiting for object storage: {cause} (retrying for up to {}s)", left.as_secs()));
        }
        tokio::time::sleep(self.backoff.next_pause()).await;
        Ok(())
    }

    fn is_notice_due(&self) -> bool {
        let mut told_at = self.told_at.lock();
        let is_due = told_at.is_none_or(|at| at.elapsed() >= self.retry_policy.time_max / NOTICE_SHARE);
        if is_due {
            *told_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_a_listing_that_ends_or_has_a_token() {
        let page = |inside: &str| format!("<ListBucketResult xmlns=\"a\">{inside}</ListBucketResult>");
        let truncated = |token: &str| page(&format!("<IsTruncated>true</IsTruncated>{token}"));
        for (text, is_valid) in [
            (page(""), true),
            (page("<IsTruncated>false</IsTruncated>"), true),
            (truncated("<NextContinuationToken>a</NextContinuationToken>"), true),
            (truncated("<NextMarker>a</NextMarker>"), false),
            (truncated("<NextContinuationToken></NextContinuationToken>"), false),
            (truncated("<NextContinuationToken/>\n"), false),
            (page("<IsTruncated xmlns=\"\">\n True\n</IsTruncated>"), false),
            ("<Error><Code>SlowDown</Code></Error>".into(), false),
            ("<html></html>".into(), false),
        ] {
            assert_eq!(check_listing(&text).is_ok(), is_valid, "{text}");
        }
    }
}
