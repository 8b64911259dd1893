//! Sends each attempt of object_store to S3, and adds what that crate lacks: checksums that every store takes, a fresh signature,
//! notices of long waits, and a look at `IsTruncated`. Only object_store repeats requests.
//!
//! Invariant: signing comes last, and no page of a listing passes for the last one if the store says that more follow.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::prelude::{Engine, BASE64_STANDARD};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, CredentialProvider};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};

use super::authorities::Authorities;
use super::cause::{cause, element, summary};

/// Of any answer but an object. A page of a listing with the longest names has 2 MB.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// These may also come with the status 200 or 400.
const BUSY_CODES: [&str; 3] = ["SlowDown", "InternalError", "RequestTimeout"];
/// Until a server has answered, failures point to a wrong address or certificate, which no wait mends.
const UNANSWERED_RETRIES_MAX: usize = 4;
const RETRY_TIME_MAX: Duration = Duration::from_secs(600);
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);
/// Amazon's directory buckets have sessions, whose keys only object_store knows.
const SESSION_HEADER: &str = "x-amz-s3session-token";

/// The provider exists only once the client is built. The reference is weak, because the provider may have a transport itself.
type Credentials = Arc<OnceLock<Weak<dyn CredentialProvider<Credential = AwsCredential>>>>;

#[derive(Debug)]
pub(super) struct Connector {
    /// `None`: those of the system.
    pub authorities: Option<Authorities>,
    pub retry_policy: Option<RetryPolicy>,
    pub credentials: Credentials,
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
        Ok(HttpClient::new(Transport {
            client,
            credentials: self.credentials.clone(),
            retry_policy: self.retry_policy,
            retries_left: UNANSWERED_RETRIES_MAX.into(),
            told_at: Mutex::default(),
        }))
    }
}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    credentials: Credentials,
    retry_policy: Option<RetryPolicy>,
    /// The first answer lifts this limit, and leaves only those of object_store.
    retries_left: AtomicUsize,
    told_at: Mutex<Option<Instant>>,
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        add_checksum(&mut request).await?;
        self.sign(&mut request).await.map_err(|error| final_error(cause(&error)))?;
        let is_listing = is_listing(&request);
        let (mut response, text) = self.send(request).await.map_err(|error| self.classify(&error))?;
        if is_busy(&response, &text) {
            self.tell(&summary(&format!("{}: {text}", response.status())));
            // object_store decides by the status alone.
            if !response.status().is_server_error() {
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            }
        } else if is_listing && response.status().is_success() {
            check_listing(&text).map_err(final_error)?;
        }
        Ok(response)
    }
}

impl Transport {
    /// Replaces the signature of object_store, which lacks the checksum, and whose keys may have expired since the first attempt.
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let header = |name| request.headers().get(name)?.to_str().ok().map(str::to_owned);
        let signed = header("authorization").filter(|_| header(SESSION_HEADER).is_none()).unwrap_or_default();
        // Requests for credentials have no such scope.
        let region = signed.split_once("/s3/aws4_request").and_then(|(scope, _)| scope.rsplit('/').next());
        let Some((region, provider)) = region.zip(self.credentials.get().and_then(Weak::upgrade)) else {
            return Ok(());
        };
        let hash = header("x-amz-content-sha256").and_then(|hex| decode_hex(&hex));
        AwsAuthorizer::new(&*provider.get_credential().await?, "s3", region)
            .with_sign_payload(hash.is_some())
            .try_authorize(request, hash.as_deref())
    }

    /// Also returns the text of the answer, unless that is an object.
    async fn send(&self, request: HttpRequest) -> Result<(HttpResponse, String), HttpError> {
        let is_download = request.method() == Method::GET && !is_listing(&request);
        let response = self.client.execute(request).await?;
        self.retries_left.store(usize::MAX, Ordering::Relaxed);
        if is_download && response.status().is_success() {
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

    /// Lets object_store repeat even a request that may have arrived: objects never change.
    fn classify(&self, error: &HttpError) -> HttpError {
        match self.retries_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
        {
            Err(_) => return final_error(cause(error)),
            Ok(..=UNANSWERED_RETRIES_MAX) => {}
            Ok(_) => self.tell(&cause(error)),
        }
        HttpError::new_boxed(HttpErrorKind::Request, cause(error).into())
    }

    fn tell(&self, cause: &str) {
        let Some(RetryPolicy { time_max, tell }) = self.retry_policy else { return };
        let mut told_at = self.told_at.lock();
        if told_at.is_none_or(|at| at.elapsed() >= NOTICE_INTERVAL) {
            *told_at = Some(Instant::now());
            tell(&format!(
                "waiting for object storage: {cause} (retrying for {}s in all)",
                time_max.as_secs()
            ));
        }
    }
}

/// Returns `None` for `UNSIGNED-PAYLOAD`.
fn decode_hex(hex: &str) -> Option<Vec<u8>> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}

/// A bucket with Object Lock refuses uploads without a checksum. Every store knows `Content-MD5`, while many refuse the
/// `x-amz-checksum-*` that object_store can send.
async fn add_checksum(request: &mut HttpRequest) -> Result<(), HttpError> {
    // Amazon's directory buckets do not take it.
    let is_in_the_way = |name: &str| name.starts_with("x-amz-checksum-") || name == SESSION_HEADER;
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

/// With 501, a store says that it lacks a feature.
fn is_busy(response: &HttpResponse, text: &str) -> bool {
    matches!(response.status().as_u16(), 408 | 429 | 500 | 502..=599)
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
