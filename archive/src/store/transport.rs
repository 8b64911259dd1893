//! Sends each attempt of object_store to S3, and adds what that crate lacks: checksums that every store takes, a fresh signature,
//! notices of long waits, and a check of listings. Only object_store repeats requests.
//!
//! Invariant: signing comes last.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::prelude::{Engine, BASE64_STANDARD};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::ClientOptions;
use parking_lot::Mutex;
use reqwest::header::AUTHORIZATION;
use reqwest::{Method, StatusCode};

use super::authorities::Authorities;
use super::cause::{cause, element, summary};
use super::listing::clean_page;

/// Of any answer but an object. A page of a listing with the longest names has 2 MB.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// These may also come with the status 200 or 400.
const BUSY_CODES: [&str; 3] = ["SlowDown", "InternalError", "RequestTimeout"];
/// A request that does not wait is repeated this often, so that a failure shows soon.
const QUICK_RETRIES_MAX: usize = 4;
pub(super) const RETRY_TIME_MAX: Duration = Duration::from_secs(600);
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);
/// Amazon's directory buckets have sessions, whose keys only object_store knows.
const SESSION_HEADER: &str = "x-amz-s3session-token";

#[derive(Debug, Clone)]
pub(super) struct Transport {
    /// `None`: those of the system.
    pub authorities: Option<Authorities>,
    pub retry_policy: Option<RetryPolicy>,
    pub container_token: Option<String>,
    /// This is `None` in the transport that fetches them.
    pub credentials: Option<AwsCredentialProvider>,
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed =
            |error: reqwest::Error| object_store::Error::Generic { store: "S3", source: error.into() };
        let client = match &self.authorities {
            Some(authorities) => HttpClient::new(authorities.client(options).map_err(failed)?),
            None => ReqwestConnector::default().connect(options)?,
        };
        let (has_answered, failures, told_at) = Default::default();
        Ok(HttpClient::new(Sender { transport: self.clone(), client, has_answered, failures, told_at }))
    }
}

#[derive(Debug)]
struct Sender {
    transport: Transport,
    client: HttpClient,
    has_answered: AtomicBool,
    /// The attempts that have failed in a row, without those that wait.
    failures: AtomicUsize,
    told_at: Mutex<Option<Instant>>,
}

#[async_trait]
impl HttpService for Sender {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        add_checksum(&mut request).await?;
        self.authorize(&mut request).await.map_err(|error| final_error(cause(&*error)))?;
        let is_listing = has_parameter(&request, "list-type=2");
        let is_upload = request.method() == Method::PUT;
        // A node begins a small request again by itself. An upload in parts would lose all earlier parts.
        let is_part = has_parameter(&request, "uploadId=") && request.method() != Method::DELETE;
        let may_wait = is_part || self.transport.retry_policy.is_some();
        let (response, text) =
            self.send(request).await.map_err(|error| self.failure(cause(&error), may_wait))?;
        if is_busy(response.status(), &text) {
            return Err(self.failure(summary(&format!("{}: {text}", response.status())), may_wait));
        }
        self.failures.store(0, Relaxed);
        if is_upload && response.status().is_success() && element(&text, "Code").is_some() {
            return Err(final_error(summary(&text)));
        }
        if is_listing && response.status().is_success() {
            let page = clean_page(&text).map_err(final_error)?;
            return Ok(response.map(|_| page.into()));
        }
        Ok(response)
    }
}

impl Sender {
    /// Replaces the signature of object_store, which lacks the checksum, and whose keys may have expired since the first attempt.
    async fn authorize(
        &self,
        request: &mut HttpRequest,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let header = |name| request.headers().get(name)?.to_str().ok().map(str::to_owned);
        let Some(signed) = header("authorization").filter(|_| header(SESSION_HEADER).is_none()) else {
            return Ok(());
        };
        let region = signed.split_once("/s3/aws4_request").and_then(|(scope, _)| scope.rsplit('/').next());
        if let Some((region, provider)) = region.zip(self.transport.credentials.as_ref()) {
            let hash = header("x-amz-content-sha256").and_then(|hex| decode_hex(&hex));
            let keys = provider.get_credential().await?;
            AwsAuthorizer::new(&keys, "s3", region)
                .with_sign_payload(hash.is_some())
                .try_authorize(request, hash.as_deref())?;
        } else if signed.is_empty() {
            // This asks the container for credentials, with the empty token that `check_source` has configured.
            match &self.transport.container_token {
                Some(token) => request.headers_mut().insert(AUTHORIZATION, token.parse()?),
                None => request.headers_mut().remove(AUTHORIZATION),
            };
        }
        Ok(())
    }

    /// Also returns the text of the answer, unless that is an object.
    async fn send(&self, request: HttpRequest) -> Result<(HttpResponse, String), HttpError> {
        let is_download = request.method() == Method::GET && !has_parameter(&request, "list-type=2");
        let response = self.client.execute(request).await?;
        self.has_answered.store(true, Relaxed);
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

    /// Returns an error after which object_store repeats the request, if it should. That is safe, because objects never change.
    fn failure(&self, cause: String, may_wait: bool) -> HttpError {
        // Until a server has answered, failures point to a wrong address or certificate, which no wait mends.
        if may_wait && self.has_answered.load(Relaxed) {
            self.tell(&cause);
        } else if self.failures.fetch_add(1, Relaxed) >= QUICK_RETRIES_MAX {
            self.failures.store(0, Relaxed);
            return final_error(cause);
        }
        HttpError::new_boxed(HttpErrorKind::Request, cause.into())
    }

    fn tell(&self, cause: &str) {
        let Some(RetryPolicy { time_max, tell }) = self.transport.retry_policy else { return };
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

fn has_parameter(request: &HttpRequest, start: &str) -> bool {
    request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with(start)))
}

/// With 501, a store says that it lacks a feature.
fn is_busy(status: StatusCode, text: &str) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=599)
        || element(text, "Code").is_some_and(|code| BUSY_CODES.contains(&code))
}

/// Of the kind after which object_store does not repeat the request.
fn final_error(cause: String) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Unknown, cause.into())
}

/// How a command waits for object storage that is busy or unreachable.
///
/// Nodes have none: they wait only within an upload in parts, and otherwise report the problem at once.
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
