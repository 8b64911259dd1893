//! Access tokens and the cluster secret: `/v1/tokens`, `/v1/cluster-secret`.
//!
//! Invariant: the secret of a token, and the key of its certificate, are only in the answer that creates it.

use std::collections::HashMap;
use std::time::Duration;

use actix_web::dev::Payload;
use serde::{Deserialize, Serialize};
use vaultdb_actors::tokens;
use vaultdb_client::{ClientCertificate, TokenInfo};
use vaultdb_kv::access::{token_hash, token_text, GrantWords, TokenHash};
use vaultdb_kv::cluster_secret::random_bytes;
use vaultdb_kv::limits::TOKENS_MAX;
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::text::without_tokens;
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{unix_ms, Grants, JoinToken, Revision, Token, TokenOutcome, Tokens};

use crate::audit_log::note_names;
use crate::handlers::admin_request::AdminRequest;
use crate::options::WebSecurity;
use crate::problem::{Code, Effect, Problem};
use crate::request::json::{parse, DurationText};
use crate::response::reply::{Media, Reply};
use crate::worker::{Call, Worker};

/// Join tokens are made for one start of a node.
const JOIN_TTL_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
/// A replaced token stays valid for this long, so that its clients can get the new one.
const OVERLAP_DEFAULT: Duration = Duration::from_secs(60 * 60);

/// Body of `POST /v1/tokens`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenBody {
    name: String,
    #[serde(default)]
    read: Vec<String>,
    #[serde(default)]
    write: Vec<String>,
    #[serde(default)]
    read_all: bool,
    #[serde(default)]
    write_all: bool,
    #[serde(default)]
    monitor: bool,
    #[serde(default)]
    operator: bool,
    #[serde(default)]
    admin: bool,
    #[serde(default)]
    join: bool,
    ttl: Option<DurationText>,
    #[serde(default)]
    certificate: bool,
    /// A `*` in a prefix is meant as that character.
    #[serde(default)]
    literal: bool,
    /// The token takes the name of an existing one.
    #[serde(default)]
    replace: bool,
    overlap: Option<DurationText>,
}

#[derive(Serialize)]
struct Created<'a> {
    name: &'a str,
    token: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    join_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<ClientCertificate>,
    expires_ms: Option<u64>,
    revision: Revision,
}

/// `POST /v1/tokens`. If its answer is lost, the name is taken by a token that nobody has: it can be revoked.
pub(crate) async fn create(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let WebSecurity { authority_pin, .. } = security(worker)?;
    let request = AdminRequest::read(worker, &call, payload).await?;
    let secret = random_bytes().map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let text = token_text(&secret);
    let body: TokenBody = parse(&request.body)?;
    let wants_certificate = body.certificate;
    let overlap = overlap_of(&body)?;
    let mut token = new_token(body, token_hash(&text), unix_ms())?;
    if overlap.is_some() {
        inherit(&mut token, &*tokens::read(&worker.node, request.deadline).await?)?;
    }
    // First, so that a failure leaves no token behind.
    let certificate = wants_certificate.then(|| issue(worker, &token)).transpose()?;
    let Token { name, grants, expires_ms, .. } = token.clone();
    note_names(call.http, vec![name.clone()]);
    let writer = call.writer(worker);
    let (done, advice) = match overlap {
        None => (
            tokens::create(&writer, token, request.deadline).await,
            "; revoke the token before you create it again",
        ),
        Some(overlap) => {
            (tokens::replace(&writer, token, overlap, request.deadline).await, "; replace the token again")
        }
    };
    let (outcome, revision) = done.map_err(|error| {
        let mut problem = Problem::from(error);
        if problem.applied == Some(Effect::Unknown) {
            problem.detail.to_mut().push_str(advice);
        }
        problem
    })?;
    check(outcome, &name)?;
    let join_token = JoinToken { authority_pin: *authority_pin, token: text.clone() };
    let join_token = grants.join.then(|| join_token.to_string());
    let created = Created { name: &name, token: &text, join_token, certificate, expires_ms, revision };
    Ok(Reply::json(&created).at(revision))
}

/// Returns for how long the old token stays valid, or `None` if the request replaces none.
fn overlap_of(body: &TokenBody) -> Result<Option<Duration>, Problem> {
    match (&body.overlap, body.replace) {
        (None, replace) => Ok(replace.then_some(OVERLAP_DEFAULT)),
        (Some(_), false) => Err(Problem::parameter("overlap", "needs replace")),
        (Some(text), true) => {
            parse_duration(&text.0).map(Some).map_err(|reason| Problem::parameter("overlap", reason))
        }
    }
}

/// Gives a token without grants those of the token that it replaces.
fn inherit(token: &mut Token, known: &Tokens) -> Result<(), Problem> {
    let Some(old) = known.named(&token.name) else { return check(TokenOutcome::NotFound, &token.name) };
    // The lifetime of the old token is not stored, and the new one must not get an endless one by accident.
    if old.expires_ms.is_some() && token.expires_ms.is_none() {
        return Err(Problem::parameter("ttl", "is required, because the old token expires"));
    }
    if token.grants == Grants::default() {
        token.grants.clone_from(&old.grants);
    }
    Ok(())
}

fn issue(worker: &Worker, token: &Token) -> Result<ClientCertificate, Problem> {
    let rules = worker.shared.edge.certificates.as_ref();
    let rules =
        rules.ok_or_else(|| Problem::new(Code::Conflict, "this node takes no client certificates"))?;
    let issued = rules.trust.issue(token).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    Ok(ClientCertificate {
        ca: security(worker)?.authority_pem.clone(),
        cert: issued.certificate,
        key: issued.key,
    })
}

fn new_token(body: TokenBody, hash: TokenHash, now_ms: u64) -> Result<Token, Problem> {
    let TokenBody { name, monitor, operator, admin, join, ttl, literal, .. } = body;
    let read = prefixes("read", body.read, (body.read_all, r#""read_all": true"#), literal)?;
    let write = prefixes("write", body.write, (body.write_all, r#""write_all": true"#), literal)?;
    let ttl = ttl.map(|text| parse_duration(&text.0).map_err(|reason| Problem::parameter("ttl", reason)));
    let ttl = ttl.transpose()?.or(join.then_some(JOIN_TTL_DEFAULT));
    if ttl.is_some_and(|ttl| ttl < Duration::from_secs(1)) {
        return Err(Problem::parameter("ttl", "must be at least 1s"));
    }
    let expires_ms = ttl.map(|ttl| now_ms.saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)));
    let token =
        Token { name, hash, grants: Grants { read, write, monitor, operator, admin, join }, expires_ms };
    token.check()?;
    Ok(token)
}

/// Returns the prefixes of one field as they are stored, where the empty one stands for all keys.
fn prefixes(
    field: &'static str,
    mut given: Vec<String>,
    (has_all, all): (bool, &'static str),
    is_literal: bool,
) -> Result<Vec<String>, Problem> {
    let words = GrantWords { all, literal: r#""literal": true"# };
    for prefix in &given {
        words.check(prefix.as_bytes(), is_literal).map_err(|reason| Problem::parameter(field, reason))?;
    }
    given.extend(has_all.then(String::new));
    Ok(given)
}

/// `GET /v1/tokens`
pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    security(worker)?;
    let (revision, consistency) = call.read_barrier(worker).await?;
    let known = tokens::known(&worker.node);
    let (mut overlaps, now_ms) = (HashMap::<&str, Option<u64>>::new(), unix_ms());
    for old in known.replaced().filter(|old| old.is_valid(now_ms)) {
        let until_ms = overlaps.entry(&old.name).or_default();
        *until_ms = old.expires_ms.max(*until_ms);
    }
    let tokens = known.list().into_iter().map(|token| TokenInfo {
        name: token.name.clone(),
        grants: token.grants.clone(),
        expires_ms: token.expires_ms,
        overlap_until_ms: overlaps.get(token.name.as_str()).copied().flatten(),
    });
    Ok(Reply::json_field("tokens", Vec::from_iter(tokens)).at(revision).of_read(consistency))
}

/// `DELETE /v1/tokens/{name}`
pub(crate) async fn revoke(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    security(worker)?;
    let name = call.raw_key;
    check_node_name(name)?;
    let request = AdminRequest::read(worker, &call, payload).await?;
    let (outcome, revision) = tokens::revoke(&call.writer(worker), name.to_owned(), request.deadline).await?;
    check(outcome, name)?;
    Ok(Reply::json_line(format!("{{\"revoked\":true,\"revision\":{revision}}}")).at(revision))
}

/// The error of an order that changed nothing.
fn check(outcome: TokenOutcome, name: &str) -> Result<(), Problem> {
    match outcome {
        TokenOutcome::Created | TokenOutcome::Revoked => Ok(()),
        TokenOutcome::NameTaken => {
            let detail = format!(
                "a token or user {name} already exists: replace or remove it, or choose another name"
            );
            Err(Problem::new(Code::Conflict, detail))
        }
        TokenOutcome::TooMany => {
            let detail = format!("there are {TOKENS_MAX} tokens: revoke some first");
            Err(Problem::new(Code::Conflict, detail).with_limit(TOKENS_MAX as u64))
        }
        TokenOutcome::NotFound => {
            Err(Problem::new(Code::TokenNotFound, format!("there is no token {}", without_tokens(name))))
        }
    }
}

/// `GET /v1/cluster-secret`: with it, a new node becomes a part of the cluster.
pub(crate) fn cluster_secret(worker: &Worker) -> Result<Reply, Problem> {
    Ok(Reply::bytes(Media::Text, security(worker)?.cluster_secrets.to_text()))
}

/// # Errors
/// 409 `conflict` in a cluster without security.
fn security(worker: &Worker) -> Result<&WebSecurity, Problem> {
    let security = worker.shared.options.security.as_ref();
    security.ok_or_else(|| {
        let detail = match worker.node.mode().is_etcd() {
            true => "this cluster runs in etcd mode, so it has no access tokens: create users with etcdctl",
            false => "this cluster has no security, so it has no access tokens: see docs/operate/security.md",
        };
        Problem::new(Code::Conflict, detail)
    })
}
