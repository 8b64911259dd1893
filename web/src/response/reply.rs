//! Turns the result of a handler into a response, and adds the headers that every response has.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io::{self, Write};
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use actix_web::body::{BodyStream, BoxBody, None as NoBody};
use actix_web::http::header::{
    HeaderMap, HeaderName, HeaderValue, ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE,
    CROSS_ORIGIN_RESOURCE_POLICY, ETAG, REFERRER_POLICY, RETRY_AFTER, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use actix_web::http::{ConnectionType, StatusCode};
use actix_web::HttpResponse;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream, Stream, StreamExt, TryStreamExt};
use vaultdb_actors::Leadership;
use vaultdb_kv::{Consistency, LeaseId, Revision};

use crate::problem::{Code, Problem};
use crate::response::unsent_answers::{UnsentAnswers, UnsentBody, PIECE_BYTES, STATUS_BYTES_RESERVED};

const VAULT_NODE: HeaderName = HeaderName::from_static("vault-node");
const VAULT_LEADER: HeaderName = HeaderName::from_static("vault-leader");
const VAULT_TERM: HeaderName = HeaderName::from_static("vault-term");
const VAULT_REVISION: HeaderName = HeaderName::from_static("vault-revision");
const VAULT_CONSISTENCY: HeaderName = HeaderName::from_static("vault-consistency");
const VAULT_CREATED: HeaderName = HeaderName::from_static("vault-created");
const VAULT_VERSION: HeaderName = HeaderName::from_static("vault-version");
const VAULT_LEASE: HeaderName = HeaderName::from_static("vault-lease");
/// The size of the pieces of a stream. actix-http buffers this much before it waits for the client.
pub(crate) const STREAM_PIECE_BYTES: usize = 32 * 1024;
/// The number of digits in the largest revision.
const REVISION_DIGITS_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Media {
    Json,
    /// One JSON value per line.
    Ndjson,
    /// Server-sent events.
    EventStream,
    Problem,
    Raw,
    Text,
    /// Prometheus text format.
    Metrics,
    Html,
}

impl Media {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Media::Json => "application/json",
            Media::Ndjson => "application/x-ndjson",
            Media::EventStream => "text/event-stream; charset=utf-8",
            Media::Problem => "application/problem+json",
            Media::Raw => "application/octet-stream",
            Media::Text => "text/plain; charset=utf-8",
            Media::Metrics => vaultdb_edge::exposition::MEDIA,
            Media::Html => "text/html; charset=utf-8",
        }
    }

    /// Returns whether the header `Accept` names this type. A wildcard does not count.
    pub(crate) fn is_accepted(self, headers: &HeaderMap) -> bool {
        let own = without_parameters(self.as_str());
        let values = headers.get_all(ACCEPT).filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .any(|range| without_parameters(range).eq_ignore_ascii_case(own))
    }
}

fn without_parameters(media: &str) -> &str {
    media.split(';').next().unwrap_or_default().trim()
}

pub(crate) enum Content {
    Bytes(Bytes),
    /// A body of more than one piece, which counts as unsent until the client has read it.
    Large(UnsentBody),
    /// A body of unknown length. An error in the stream aborts the connection.
    Stream(LocalBoxStream<'static, io::Result<Bytes>>),
    /// The response has no body and no `Content-Length`. Otherwise `HEAD` and 304 would report a length of 0.
    Omitted,
}

impl Content {
    pub(crate) fn stream(stream: impl Stream<Item = io::Result<Bytes>> + 'static) -> Self {
        Content::Stream(stream.boxed_local())
    }

    /// Streams large blocks in pieces: actix-http copies each into a buffer of the connection, where it stays until the
    /// client has read it. That buffer never shrinks, so pieces above [`STREAM_PIECE_BYTES`] need [`Reply::closing`].
    pub(crate) fn stream_blocks(
        blocks: impl Stream<Item = io::Result<Bytes>> + 'static,
        piece_bytes: usize,
    ) -> Self {
        Self::stream(blocks.map_ok(move |block| pieces(block, piece_bytes)).try_flatten())
    }

    fn into_body(self) -> BoxBody {
        match self {
            Content::Bytes(body) => BoxBody::new(body),
            Content::Large(body) => BoxBody::new(body),
            Content::Stream(body) => BoxBody::new(BodyStream::new(body)),
            Content::Omitted => BoxBody::new(NoBody::new()),
        }
    }
}

fn pieces(mut block: Bytes, piece_bytes: usize) -> impl Stream<Item = io::Result<Bytes>> {
    stream::iter(std::iter::from_fn(move || {
        let next = block.split_to(block.len().min(piece_bytes));
        (!next.is_empty()).then_some(Ok(next))
    }))
}

/// A response, without the headers that every response has.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) media: Media,
    pub(crate) content: Content,
    /// The revision of the state that the response reflects. `None` stands for the current revision of the local store.
    pub(crate) revision: Option<Revision>,
    pub(crate) consistency: Option<Consistency>,
    /// The revision of the key.
    pub(crate) etag: Option<Revision>,
    /// The create revision and the version of a key that was read.
    pub(crate) lineage: Option<(Revision, u64)>,
    /// One header that only this response has.
    pub(crate) header: Option<(HeaderName, HeaderValue)>,
    /// Whether the connection ends with this response.
    pub(crate) closes: bool,
}

impl Reply {
    pub(crate) fn new(media: Media, content: Content) -> Self {
        Self {
            status: StatusCode::OK,
            media,
            content,
            revision: None,
            consistency: None,
            etag: None,
            lineage: None,
            header: None,
            closes: false,
        }
    }

    pub(crate) fn bytes(media: Media, body: impl Into<Bytes>) -> Self {
        Self::new(media, Content::Bytes(body.into()))
    }

    pub(crate) fn json(value: &impl serde::Serialize) -> Self {
        Self::json_line(serde_json::to_vec(value).expect("plain data always serializes"))
    }

    /// Returns an object with one field. `json!` would sort the fields within its value.
    pub(crate) fn json_field(name: &str, value: impl serde::Serialize) -> Self {
        Self::json(&BTreeMap::from([(name, value)]))
    }

    /// Adds a newline to encoded JSON, so that a shell's prompt begins on its own line.
    pub(crate) fn json_line(json: impl Into<Vec<u8>>) -> Self {
        let mut line = json.into();
        line.push(b'\n');
        Self::bytes(Media::Json, line)
    }

    pub(crate) fn at(mut self, revision: Revision) -> Self {
        self.revision = Some(revision);
        self
    }

    pub(crate) fn of_read(mut self, consistency: Consistency) -> Self {
        self.consistency = Some(consistency);
        self
    }

    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.header = Some((name, value));
        self
    }

    pub(crate) fn closing(mut self) -> Self {
        self.closes = true;
        self
    }

    pub(crate) fn with_lease(self, lease: Option<LeaseId>) -> Self {
        let Some(id) = lease else { return self };
        self.with_header(VAULT_LEASE, HeaderValue::try_from(id.to_string()).expect("digits are valid"))
    }

    /// Counts a large response as unsent until its client has read it. A response with data cannot use the memory that is reserved for
    /// status and metrics.
    ///
    /// # Errors
    /// Fails with 429 `overloaded` if clients have too much to read already.
    pub(crate) fn count_unsent(
        mut self,
        unsent: &Arc<UnsentAnswers>,
        is_data: bool,
    ) -> Result<Self, Problem> {
        match self.content {
            Content::Bytes(body) if body.len() > PIECE_BYTES => {
                let reserved = if is_data { 0 } else { STATUS_BYTES_RESERVED };
                unsent
                    .check(reserved, Instant::now())
                    .map_err(|problem| Problem { consistency: self.consistency, ..problem })?;
                self.content = Content::Large(unsent.add(body));
            }
            small => self.content = small,
        }
        Ok(self)
    }

    /// Aborts a stream when `end` resolves. The output of `end` is the reason.
    pub(crate) fn cut_off_after(mut self, end: impl Future<Output = &'static str> + 'static) -> Self {
        if let Content::Stream(mut rest) = self.content {
            let mut end = Box::pin(end);
            self.content = Content::stream(stream::poll_fn(move |cx| match end.as_mut().poll(cx) {
                Poll::Ready(reason) => Poll::Ready(Some(Err(io::Error::other(reason)))),
                Poll::Pending => rest.poll_next_unpin(cx),
            }));
        }
        self
    }

    fn of_problem(problem: Problem, leader: Option<&str>) -> Self {
        let body = Content::Bytes(problem.to_json(leader).into());
        let header = match (problem.code, problem.code.retry_after_ms(), problem.allow) {
            (Code::Unauthenticated, ..) => Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            // The header has whole seconds; the body has milliseconds.
            (_, Some(ms), _) => Some((RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)))),
            (.., Some(allow)) => HeaderValue::try_from(allow).ok().map(|allow| (ALLOW, allow)),
            (.., None) => None,
        };
        Self {
            status: problem.code.status(),
            revision: problem.revision,
            consistency: problem.consistency,
            etag: problem.etag,
            header,
            ..Self::new(Media::Problem, body)
        }
    }
}

/// Adds the headers that every response has. Each web worker has its own instance.
pub(crate) struct CommonHeaders {
    node: HeaderValue,
    /// The encoded headers for the last known leadership, which changes rarely and is needed for every response.
    leader: RefCell<Option<LeaderHeaders>>,
}

#[derive(Clone)]
struct LeaderHeaders {
    leadership: Arc<Leadership>,
    leader: Option<HeaderValue>,
    term: HeaderValue,
}

impl CommonHeaders {
    pub(crate) fn new(node_name: &str) -> Self {
        let node = HeaderValue::from_str(node_name).unwrap_or(HeaderValue::from_static(""));
        Self { node, leader: RefCell::new(None) }
    }

    /// Builds the response from the result of a handler.
    ///
    /// `leadership` is `None` if the client may learn nothing about the cluster. `revision_now` is called only if the result has no
    /// revision.
    pub(crate) fn respond(
        &self,
        result: Result<Reply, Problem>,
        leadership: Option<Arc<Leadership>>,
        revision_now: impl FnOnce() -> Revision,
    ) -> HttpResponse {
        let reply = result.unwrap_or_else(|problem| {
            let leader = leadership.as_ref().and_then(|leadership| leadership.leader.as_ref());
            Reply::of_problem(problem, leader.map(|leader| leader.name.as_str()))
        });
        let mut response = HttpResponse::with_body(reply.status, reply.content.into_body());
        if reply.closes {
            response.head_mut().set_connection_type(ConnectionType::Close);
        }
        let headers = response.headers_mut();
        if let Some(leadership) = leadership {
            let LeaderHeaders { leader, term, .. } = self.leader_headers(leadership);
            headers.insert(VAULT_NODE, self.node.clone());
            if let Some(leader) = leader {
                headers.insert(VAULT_LEADER, leader);
            }
            headers.insert(VAULT_TERM, term);
            headers.insert(VAULT_REVISION, HeaderValue::from(reply.revision.unwrap_or_else(revision_now)));
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(reply.media.as_str()));
        // A cached response would break every consistency guarantee.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(consistency) = reply.consistency {
            headers.insert(VAULT_CONSISTENCY, HeaderValue::from_static(consistency.as_str()));
        }
        if matches!(reply.media, Media::Raw | Media::Html) {
            // Clients store what they like in values: no browser may guess that one is a page.
            headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            // Pages of other sites may not show a value as an image. `BrowserGuard` recognises them only on localhost and with TLS.
            headers.insert(CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
        }
        if reply.media == Media::Html {
            headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
        }
        if let Some(revision) = reply.etag {
            headers.insert(ETAG, etag(revision));
        }
        if let Some((created, version)) = reply.lineage {
            headers.insert(VAULT_CREATED, created.into());
            headers.insert(VAULT_VERSION, version.into());
        }
        if let Some((name, value)) = reply.header {
            headers.insert(name, value);
        }
        response
    }

    fn leader_headers(&self, leadership: Arc<Leadership>) -> LeaderHeaders {
        let mut cached = self.leader.borrow_mut();
        if let Some(headers) = cached.as_ref().filter(|cached| Arc::ptr_eq(&cached.leadership, &leadership)) {
            return headers.clone();
        }
        let leader = leadership.leader.as_ref();
        let headers = LeaderHeaders {
            leader: leader.and_then(|leader| HeaderValue::from_str(&leader.name).ok()),
            term: HeaderValue::from(leadership.term),
            leadership,
        };
        *cached = Some(headers.clone());
        headers
    }
}

fn etag(revision: Revision) -> HeaderValue {
    let mut text = [0; REVISION_DIGITS_MAX + 2];
    let mut rest = &mut text[..];
    write!(rest, "\"{revision}\"").expect("a revision and its quotes fit");
    let unused = rest.len();
    HeaderValue::from_bytes(&text[..text.len() - unused]).expect("digits in quotes are a header value")
}
