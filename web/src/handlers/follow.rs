//! Following another cluster: `/v1/follow` and `/v1/follow/promote`.
//!
//! Invariant: the credentials of the source appear in no answer and in no log.

use std::time::Duration;

use actix_web::dev::Payload;
use serde::Deserialize;
use vaultdb_actors::follow::{self, FollowError, FollowStatus, WRITER_PERIOD, WRITER_PERIOD_MAX};
use vaultdb_kv::follow::{Credentials, Source};
use vaultdb_kv::limits::{REQUEST_TIMEOUT_MS_MAX, SOURCE_CREDENTIAL_BYTES_MAX};
use vaultdb_kv::member::check_address;
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::Need;

use crate::audit_log::note_names;
use crate::handlers::admin_request::AdminRequest;
use crate::handlers::body::{BodyLimit, SMALL_BODY};
use crate::problem::{Code, Problem};
use crate::request::json::{parse, parse_optional, DurationText};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

/// The default. A promotion waits for writers, and may have to read all keys.
const PROMOTE_TIMEOUT: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS_MAX);
const START_BODY: BodyLimit =
    BodyLimit { bytes_max: SOURCE_CREDENTIAL_BYTES_MAX + SMALL_BODY.bytes_max, ..SMALL_BODY };

/// Body of `POST /v1/follow`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartBody {
    from: Vec<String>,
    ca: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    user: Option<String>,
    password: Option<String>,
    #[serde(default)]
    with_credentials: bool,
}

/// Body of `POST /v1/follow/promote`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PromoteBody {
    force: bool,
    writer_period: Option<DurationText>,
}

impl From<FollowError> for Problem {
    fn from(error: FollowError) -> Self {
        match error {
            // Not 503, at which clients would retry: an operator whose source is lost must learn it at once.
            FollowError::BadSource { .. } | FollowError::SourceUnavailable { .. } => {
                Problem::new(Code::BadSource, error.to_string())
            }
            FollowError::Conflict { reason } => Problem::new(Code::Conflict, reason),
            FollowError::Read(error) => error.into(),
            FollowError::Write(error) => error.into(),
        }
    }
}

/// `GET /v1/follow`: answered from memory, so also without a quorum or the source.
pub(crate) fn status(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    call.params()?;
    // Its state is not loaded yet, and "none" would be a guess.
    if vaultdb_actors::standing(&worker.node).is_none() {
        return Err(Problem::new(Code::Starting, "the node has not joined a cluster yet"));
    }
    Ok(reply(&follow::status(&worker.node)))
}

/// `POST /v1/follow`
pub(crate) async fn start(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read_within(START_BODY, worker, &call, payload).await?;
    let body: StartBody = parse(&request.body)?;
    let with_credentials = body.with_credentials;
    let Source { urls, credentials, .. } = source(body)?;
    note_names(
        call.http,
        urls.iter().cloned().chain(with_credentials.then(|| "with_credentials".into())).collect(),
    );
    if with_credentials {
        call.caller.check(&Need::Admin)?;
    }
    Ok(reply(
        &follow::start(&call.writer(worker), urls, credentials, with_credentials, request.deadline).await?,
    ))
}

/// `POST /v1/follow/promote`
pub(crate) async fn promote(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    let PromoteBody { force, writer_period } = parse_optional(&request.body)?;
    let writer_period = writer_period.map_or(Ok(WRITER_PERIOD), |text| parse_writer_period(&text.0))?;
    if force {
        note_names(call.http, vec!["force".into()]);
    }
    let deadline = call.deadline_or(&call.params()?, PROMOTE_TIMEOUT);
    let promotion = follow::promote(&call.writer(worker), force, writer_period, deadline).await?;
    Ok(Reply::json(&promotion).at(promotion.revision))
}

/// `DELETE /v1/follow`
pub(crate) async fn stop(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    Ok(reply(&follow::stop(&call.writer(worker), request.deadline).await?))
}

fn reply(status: &FollowStatus) -> Reply {
    Reply::json(status).at(status.revision)
}

fn parse_writer_period(text: &str) -> Result<Duration, Problem> {
    let too_long = || format!("must be at most {}s", WRITER_PERIOD_MAX.as_secs());
    parse_duration(text)
        .and_then(|period| (period <= WRITER_PERIOD_MAX).then_some(period).ok_or_else(too_long))
        .map_err(|reason| Problem::parameter("writer_period", reason))
}

fn source(StartBody { from, ca, cert, key, user, password, .. }: StartBody) -> Result<Source, Problem> {
    for (name, is_given, other, has_other) in [
        ("cert", cert.is_some(), "key", key.is_some()),
        ("cert", cert.is_some(), "ca", ca.is_some()),
        ("key", key.is_some(), "cert", cert.is_some()),
        ("user", user.is_some(), "password", password.is_some()),
        ("password", password.is_some(), "user", user.is_some()),
    ] {
        if is_given && !has_other {
            return Err(Problem::parameter(name, format!("also needs {other}")));
        }
    }
    let urls = from.iter().map(|url| check_url(url, ca.is_some())).collect::<Result<_, _>>()?;
    let source =
        Source { urls, credentials: Credentials { ca, cert, key, user, password }, ..Source::default() };
    source.check()?;
    Ok(source)
}

/// Returns it without a final slash. No error quotes it, because it may have a password.
fn check_url(url: &str, is_tls: bool) -> Result<String, Problem> {
    let url = url.strip_suffix('/').unwrap_or(url);
    let reason = match url.split_once("://") {
        Some(("http", _)) if is_tls => "must have only https URLs if a certificate authority (ca) is given",
        Some(("https", _)) if !is_tls => "has an https URL, so give the certificate authority to trust (ca)",
        Some(("http" | "https", address)) if check_address(address).is_ok() => return Ok(url.to_owned()),
        _ => "must have URLs of the form http://HOST:PORT or https://HOST:PORT, without a user or a path",
    };
    Err(Problem::parameter("from", reason))
}
