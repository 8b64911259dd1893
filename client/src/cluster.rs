//! What applications can ask of a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use vaultdb_kv::limits::{LIST_BYTES_MAX, VALUE_BYTES_MAX_MAX};
use vaultdb_kv::member::check_address;
use vaultdb_kv::{BadInput, Consistency, LeaseId, Note, Revision};

use crate::authors::ChangeLog;
use crate::callers::{BusiestCallers, Reports, SlowRequests};
use crate::client::{Client, Credentials, Limits, Response};
use crate::copy::{CopyKind, CopyOptions, Copying};
use crate::error::{none_if, ErrorKind, RequestError, WriteError};
use crate::failover::{json, Failover, STATUS_PATH};
use crate::follow::Follow;
use crate::history::{Compacted, Diff, KeyHistory, Moment, Revisions, Undo};
use crate::item::Versioned;
use crate::lease::{Expiry, Lease, LeasedWrite, Lock, LockHolder, LockState};
use crate::listing::{read_first_key, Listing};
use crate::login::{Password, TokenSource};
use crate::messages::{CertifiedToken, CreatedToken, Deleted, NewToken, TokenInfo, TokenList, Written};
use crate::quotas::Quotas;
use crate::request::Request;
use crate::settings::Settings;
use crate::txn::{Counted, DeletedKeys, Txn, TxnResponse};
use crate::usage::{Usage, UsageQuery};
use crate::users::Users;
use crate::watch::{Watch, WatchOptions};

const KEYS: &str = "/v1/kv";
const LEASES: &str = "/v1/leases";
const LOCKS: &str = "/v1/locks";
const MEMBERS: &str = "/v1/members";
const TOKENS: &str = "/v1/tokens";
const WATCH: &str = "/v1/watch";
/// This is half the time for which a cluster remembers an idempotency key.
const TIMEOUT_MAX: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The client keeps this many idle connections to each node.
const IDLE_CONNECTIONS_MAX: usize = 128;
/// The largest page has this size if JSON writes each byte as `\u0000`.
const BODY_BYTES_MAX: usize = 6 * (LIST_BYTES_MAX + VALUE_BYTES_MAX_MAX);

#[derive(Debug, Clone)]
pub struct Options {
    pub credentials: Credentials,
    /// For how long a request is retried, at most 5 minutes. One attempt gets a third of it.
    pub timeout: Duration,
    /// The consistency level of reads. `None` is the node's default.
    pub consistency: Option<Consistency>,
}

impl Default for Options {
    fn default() -> Self {
        Self { credentials: Credentials::default(), timeout: Duration::from_secs(10), consistency: None }
    }
}

/// When a write takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Always,
    /// The key does not exist.
    Absent,
    /// The key was last written at this revision (compare-and-set).
    Revision(Revision),
}

impl Condition {
    fn apply(self, request: Request) -> Request {
        match self {
            Condition::Always => request,
            Condition::Absent => request.header("if-none-match", "*"),
            Condition::Revision(revision) => request.header("if-match", format!("\"{revision}\"")),
        }
    }
}

/// A client that fails over between the nodes of one cluster, and retries writes with an idempotency key.
///
/// Clones share their connections, so use them on one Tokio runtime. If you drop the future of a write, its outcome is unknown.
#[derive(Debug, Clone)]
pub struct Cluster {
    nodes: Failover,
    revision: Option<Revision>,
    consistency: Option<Consistency>,
}

impl Cluster {
    /// Each endpoint is the `host:port` of a node. Does not connect yet.
    ///
    /// # Errors
    /// If there is no endpoint, one is malformed, or the timeout is out of range.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, BadInput> {
        let Options { credentials, timeout, consistency } = options;
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        endpoints.iter().try_for_each(|endpoint| check_address(endpoint))?;
        if endpoints.is_empty() {
            return Err(BadInput::Parameter { name: "endpoints", reason: "must not be empty".into() });
        }
        if timeout.is_zero() || timeout > TIMEOUT_MAX {
            let reason = format!("must be more than 0 and at most {TIMEOUT_MAX:?}");
            return Err(BadInput::Parameter { name: "timeout", reason });
        }
        let limits =
            Limits { connect_timeout: CONNECT_TIMEOUT, body_bytes_max: BODY_BYTES_MAX, ..Limits::default() };
        let client = Client::pooled(limits, credentials, IDLE_CONNECTIONS_MAX);
        Ok(Self { nodes: Failover::new(client, endpoints, timeout), revision: None, consistency })
    }

    /// Returns a client that signs in as a user with its first request, and again whenever its session has ended.
    #[must_use]
    pub fn with_password(self, name: &str, password: &str) -> Self {
        Self {
            nodes: self.nodes.with_login(TokenSource::Session(Password::new(name, password, None))),
            ..self
        }
    }

    /// Like [`Cluster::with_password`], but each sign-in first tries the password that a file has by then.
    #[must_use]
    pub fn with_password_file(self, name: &str, password: &str, path: impl Into<PathBuf>) -> Self {
        let source = TokenSource::Session(Password::new(name, password, Some(path.into())));
        Self { nodes: self.nodes.with_login(source), ..self }
    }

    /// Returns a client that reads its token from a file, and again whenever the cluster refuses it. Once a token has worked, a request
    /// waits up to its timeout for the file to be renewed.
    #[must_use]
    pub fn with_token_file(self, path: impl Into<PathBuf>) -> Self {
        Self { nodes: self.nodes.with_login(TokenSource::File(path.into())), ..self }
    }

    /// Returns a client whose `get`, listings and searches read the state at a revision. `None` is the current state.
    pub fn at(&self, revision: impl Into<Option<Revision>>) -> Self {
        Self { revision: revision.into(), ..self.clone() }
    }

    /// Returns a client whose writes of keys carry a note, such as a commit. The history shows it beside their author.
    ///
    /// # Errors
    /// Fails unless the note is one line of 1 to 200 bytes.
    pub fn with_note(&self, note: &str) -> Result<Self, BadInput> {
        Ok(Self { nodes: self.nodes.clone().with_note(Note::new(note)?), ..self.clone() })
    }

    /// Returns `None` if the key does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, RequestError> {
        let request =
            self.with_consistency(Request::named(Method::GET, KEYS, key.as_ref()).at(self.revision));
        let decode = |Response { etag, lineage, lease, body, .. }| {
            let revision = etag.ok_or_else(|| ErrorKind::Unexpected("it has no revision".into()))?;
            let (created, version) =
                lineage.ok_or_else(|| ErrorKind::Unexpected("it has no version".into()))?;
            Ok(Versioned { value: body.into(), revision, created, version, lease })
        };
        match self.nodes.read(request, decode).await {
            Ok(served) => Ok(Some(served.answer)),
            Err(error) if error.code() == Some("key_not_found") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the key's new revision.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Revision, WriteError> {
        self.put_if(key, value, Condition::Always).await
    }

    pub async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<Revision, WriteError> {
        let request = Request { body: value.into(), ..Request::named(Method::PUT, KEYS, key.as_ref()) };
        Ok(self.nodes.write::<Written>(condition.apply(request)).await?.revision)
    }

    /// Sets up to 128 keys in one atomic write of at most 4 MiB. If a key appears twice, the last value wins.
    pub async fn put_all(&self, pairs: &[(&str, &str)]) -> Result<Revision, WriteError> {
        let pairs: BTreeMap<&str, &str> = pairs.iter().copied().collect();
        Ok(self.nodes.write::<Written>(Request::post("/key", &pairs)).await?.revision)
    }

    /// Deletes a key. It also succeeds if the key does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, WriteError> {
        self.delete_if(key, Condition::Always).await
    }

    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Condition,
    ) -> Result<Deleted, WriteError> {
        self.nodes.write(condition.apply(Request::named(Method::DELETE, KEYS, key.as_ref()))).await
    }

    /// Deletes all keys that begin with `prefix`, which must not be empty, in one atomic write.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<DeletedKeys, WriteError> {
        self.nodes.write(Request::new(Method::DELETE, KEYS).query("prefix", prefix)).await
    }

    /// Deletes all keys of the cluster in one atomic write.
    pub async fn delete_all(&self) -> Result<DeletedKeys, WriteError> {
        self.nodes.write(Request::new(Method::DELETE, KEYS).query("all", "true")).await
    }

    /// A comparison that does not hold is not an error: see [`TxnResponse::succeeded`].
    pub async fn txn(&self, txn: &Txn) -> Result<TxnResponse, WriteError> {
        self.nodes.write(Request::post("/v1/txn", txn)).await
    }

    /// Adds to a decimal integer in one write. A missing key counts as 0.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<Counted, WriteError> {
        self.nodes.write(incr_request(key.as_ref(), by)).await
    }

    /// Like [`Cluster::incr`]. A counter that this creates is deleted after `ttl`; one that exists keeps its lifetime.
    pub async fn incr_expiring(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: Duration,
    ) -> Result<Counted, WriteError> {
        let (field, ttl) = Expiry::Ttl(ttl).field();
        self.nodes.write(incr_request(key.as_ref(), by).query(field, ttl)).await
    }

    /// Prepares the copy of a key, or of all keys with a prefix. It is atomic up to 128 keys and 4 MiB.
    pub async fn copy(
        &self,
        source: impl AsRef<[u8]>,
        target: impl AsRef<[u8]>,
        options: CopyOptions,
    ) -> Result<Copying, RequestError> {
        Copying::begin(&self.nodes, CopyKind::Copy, [source.as_ref(), target.as_ref()], options).await
    }

    /// Like [`Cluster::copy`], but each key leaves the source in the write that brings it to the target.
    pub async fn move_keys(
        &self,
        source: impl AsRef<[u8]>,
        target: impl AsRef<[u8]>,
        options: CopyOptions,
    ) -> Result<Copying, RequestError> {
        Copying::begin(&self.nodes, CopyKind::Move, [source.as_ref(), target.as_ref()], options).await
    }

    /// Lists the keys that begin with `prefix` and differ between two states. Without `to`, the second state is the current one.
    pub async fn diff(
        &self,
        prefix: impl AsRef<[u8]>,
        from: Moment,
        to: Option<Moment>,
    ) -> Result<Diff, RequestError> {
        let mut request =
            Request::new(Method::GET, "/v1/diff").query("prefix", prefix).query("from", from.to_string());
        if let Some(to) = to {
            request = request.query("to", to.to_string());
        }
        Diff::begin(&self.nodes, self.with_consistency(request)).await
    }

    /// Takes the keys that begin with `prefix`, which must not be empty, back from one revision to an earlier one. [`Diff::revisions`]
    /// has those of times.
    pub fn undo(&self, prefix: impl AsRef<[u8]>, Revisions { from, to }: Revisions) -> Undo {
        let request = Request::new(Method::POST, format!("/v1/undo?from={from}&to={to}"));
        Undo::new(&self.nodes, request.query("prefix", prefix))
    }

    /// Like [`Cluster::undo`], for all keys of the cluster.
    pub fn undo_all(&self, Revisions { from, to }: Revisions) -> Undo {
        Undo::new(&self.nodes, Request::new(Method::POST, format!("/v1/undo?from={from}&to={to}&all=true")))
    }

    /// Returns the latest versions of a key before a revision. `limit` is their maximum number, and may be up to 1,000.
    pub async fn history(
        &self,
        key: impl AsRef<[u8]>,
        before: Option<Revision>,
        limit: usize,
    ) -> Result<KeyHistory, RequestError> {
        let path = format!("/v1/history?before={}&limit={limit}", before.unwrap_or(Revision::MAX));
        let request = self.with_consistency(Request::new(Method::GET, path).query("key", key));
        self.nodes.read_json(request).await
    }

    /// Lists the revisions that have changed keys with this prefix, newest first.
    pub fn log(&self, prefix: impl AsRef<[u8]>) -> ChangeLog {
        let request = self.with_consistency(Request::new(Method::GET, "/v1/log").query("prefix", prefix));
        ChangeLog { nodes: self.nodes.clone(), next: Some(request) }
    }

    /// Returns the space that the keys with a prefix use, grouped by the next part of their paths.
    pub async fn usage(&self, query: &UsageQuery) -> Result<Usage, RequestError> {
        self.nodes.read_json(self.with_consistency(query.request())).await
    }

    /// Discards the history before `revision` on all nodes.
    pub async fn compact(&self, revision: Revision) -> Result<Compacted, WriteError> {
        let body = format!("{{\"revision\":{revision}}}").into_bytes();
        self.nodes.write_idempotent(Request::json(Method::POST, "/v1/compact", body)).await
    }

    /// Lists the keys that begin with `prefix`, with their values.
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Listing, RequestError> {
        self.begin_listing(list_request(prefix.as_ref())).await
    }

    /// Lists the keys that begin with `prefix`, without values.
    pub async fn list_keys(&self, prefix: impl AsRef<[u8]>) -> Result<Listing, RequestError> {
        self.begin_listing(list_request(prefix.as_ref()).query("keys_only", "true")).await
    }

    /// Returns the smallest key that begins with `prefix`.
    pub async fn first_key(&self, prefix: impl AsRef<[u8]>) -> Result<Option<Bytes>, RequestError> {
        read_first_key(&self.nodes, self.with_consistency(list_request(prefix.as_ref())).at(self.revision))
            .await
    }

    /// Returns the largest key that begins with `prefix`.
    pub async fn last_key(&self, prefix: impl AsRef<[u8]>) -> Result<Option<Bytes>, RequestError> {
        let request = list_request(prefix.as_ref()).query("reverse", "true");
        read_first_key(&self.nodes, self.with_consistency(request).at(self.revision)).await
    }

    /// Lists one level below `prefix`, without values. The keys with a further separator are replaced by their folders. The
    /// listing has only what the client may read.
    pub async fn list_folder(
        &self,
        prefix: impl AsRef<[u8]>,
        separator: impl AsRef<[u8]>,
    ) -> Result<Listing, RequestError> {
        let request = list_request(prefix.as_ref()).query("keys_only", "true");
        self.begin_listing(request.query("separator", separator)).await
    }

    /// Lists the keys that begin with `prefix` and have a text in their names or values. A page may be empty although more follow.
    pub async fn search(
        &self,
        text: impl AsRef<[u8]>,
        prefix: impl AsRef<[u8]>,
        ignore_case: bool,
    ) -> Result<Listing, RequestError> {
        let request = Request::new(Method::GET, format!("/v1/search?ignore_case={ignore_case}"));
        self.begin_listing(request.query("text", text).query("prefix", prefix)).await
    }

    /// Watches the changes of the keys that begin with `prefix`.
    pub async fn watch(
        &self,
        prefix: impl AsRef<[u8]>,
        options: WatchOptions,
    ) -> Result<Watch, RequestError> {
        Watch::begin(&self.nodes, Request::new(Method::GET, WATCH).query("prefix", prefix), options).await
    }

    /// Watches the keys that begin with any of 1 to 64 prefixes. The changes of all arrive in the order of their revisions.
    ///
    /// # Panics
    /// Panics if there is no prefix.
    pub async fn watch_prefixes(
        &self,
        prefixes: &[impl AsRef<[u8]>],
        options: WatchOptions,
    ) -> Result<Watch, RequestError> {
        assert!(!prefixes.is_empty(), "a watch without a prefix would have all keys");
        let request = prefixes
            .iter()
            .fold(Request::new(Method::GET, WATCH), |request, prefix| request.query("prefix", prefix));
        Watch::begin(&self.nodes, request, options).await
    }

    /// Watches the changes of one key.
    pub async fn watch_key(
        &self,
        key: impl AsRef<[u8]>,
        options: WatchOptions,
    ) -> Result<Watch, RequestError> {
        Watch::begin(&self.nodes, Request::new(Method::GET, WATCH).query("key", key), options).await
    }

    /// `ttl` is at least a second, and is rounded up to whole seconds.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<Lease, WriteError> {
        let (field, ttl) = Expiry::Ttl(ttl).field();
        self.nodes.write(Request::post(LEASES, &json!({ field: ttl }))).await
    }

    /// Renews a lease once. Returns `None` if it has ended.
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<Option<Lease>, RequestError> {
        match self.nodes.read(Request::new(Method::POST, format!("{LEASES}/{lease}/keepalive")), json).await {
            Ok(served) => Ok(Some(served.answer)),
            Err(error) if error.code() == Some("lease_not_found") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the keys of a lease and releases its locks. It also succeeds if the lease has ended.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<(), WriteError> {
        let request = Request::new(Method::DELETE, format!("{LEASES}/{lease}"));
        none_if("lease_not_found", self.nodes.write_idempotent::<IgnoredAny>(request).await).map(drop)
    }

    /// Returns the page of `GET /v1/leases` that follows a lease, as a type with the fields that you need.
    pub async fn leases<T: DeserializeOwned>(&self, after: Option<LeaseId>) -> Result<T, RequestError> {
        let path = after.map_or(LEASES.to_owned(), |lease| format!("{LEASES}?after={lease}"));
        self.nodes.read_json(Request::new(Method::GET, path)).await
    }

    /// Returns `GET /v1/leases/{id}` as a type with the fields that you need. The error has the code `lease_not_found` if the lease
    /// has ended.
    pub async fn lease<T: DeserializeOwned>(&self, lease: LeaseId) -> Result<T, RequestError> {
        self.nodes.read_json(Request::new(Method::GET, format!("{LEASES}/{lease}"))).await
    }

    /// Sets a key that is deleted when its lease ends. A later [`Cluster::put`] makes it permanent.
    pub async fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        expiry: Expiry,
        condition: Condition,
    ) -> Result<LeasedWrite, WriteError> {
        let (field, expiry) = expiry.field();
        let request = Request { body: value.into(), ..Request::named(Method::PUT, KEYS, key.as_ref()) };
        self.nodes.write(condition.apply(request.query(field, expiry))).await
    }

    /// Takes a lock. Returns `None` if it is still taken after `wait`, or if the lease ends meanwhile. The wait lasts at most a minute.
    /// Other clients can read `holder`.
    ///
    /// An attempt whose response was lost can hold the lock until its lease ends.
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        holder: &str,
        expiry: Expiry,
        wait: Duration,
    ) -> Result<Option<Lock>, WriteError> {
        let (field, expiry) = expiry.field();
        let body = json!({ field: expiry, "holder": holder }).to_string().into();
        let request = Request { body, ..Request::named(Method::POST, LOCKS, name.as_ref()) };
        none_if("locked", self.nodes.waiting(wait).write_idempotent(request).await)
    }

    /// Returns `None` if the lock is free.
    pub async fn lock_holder(&self, name: impl AsRef<[u8]>) -> Result<Option<LockHolder>, RequestError> {
        let state: LockState =
            self.nodes.read_json(Request::named(Method::GET, LOCKS, name.as_ref())).await?;
        Ok(state.holder)
    }

    /// Releases a lock, and keeps its lease. It also succeeds if the lease does not hold the lock.
    pub async fn unlock(&self, name: impl AsRef<[u8]>, lease: LeaseId) -> Result<(), WriteError> {
        let request = Request::named(Method::DELETE, LOCKS, name.as_ref()).query("lease", lease.to_string());
        self.nodes.write_idempotent::<IgnoredAny>(request).await.map(drop)
    }

    /// Returns `GET /status` of the first node that responds, as a [`crate::Status`] or a type with the fields that you need.
    pub async fn status<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        self.nodes.read_json(Request::new(Method::GET, STATUS_PATH)).await
    }

    /// Removes a member. The request is not repeated after an unknown outcome, because a new member may have the name by then.
    pub async fn remove_member<T: DeserializeOwned>(&self, name: &str) -> Result<T, WriteError> {
        self.nodes.write_once(Request::named(Method::DELETE, MEMBERS, name.as_bytes())).await
    }

    /// Makes a learner a voter. It also succeeds if the member is a voter already.
    pub async fn promote_member<T: DeserializeOwned>(&self, name: &str) -> Result<T, WriteError> {
        let path = Request::named(Method::POST, MEMBERS, name.as_bytes()).path + "/promote";
        self.nodes.write_idempotent(Request::new(Method::POST, path)).await
    }

    /// Without a name, the leader chooses its successor.
    pub async fn move_leader<T: DeserializeOwned>(&self, name: Option<&str>) -> Result<T, WriteError> {
        self.nodes.write_once(Request::post("/v1/leader", &json!({ "name": name }))).await
    }

    /// Starts, shows and ends the following of another cluster.
    pub fn follow(&self) -> Follow {
        Follow::new(&self.nodes)
    }

    /// Shows and changes the settings of the cluster.
    pub fn settings(&self) -> Settings {
        Settings(self.nodes.clone())
    }

    /// Lists, sets and removes quotas.
    pub fn quotas(&self) -> Quotas {
        Quotas { nodes: self.nodes.clone(), listing: self.with_consistency(Quotas::listing()) }
    }

    /// Returns the busiest callers of all nodes, and those that were delayed or refused.
    pub async fn top(&self) -> Result<BusiestCallers, RequestError> {
        Ok(self.reports().await?.add_up())
    }

    pub async fn slow_requests(&self) -> Result<SlowRequests, RequestError> {
        Ok(self.reports().await?.slow_requests())
    }

    async fn reports(&self) -> Result<Reports, RequestError> {
        self.nodes.read_json(Request::new(Method::GET, "/v1/cluster")).await
    }

    /// Signs users in, and manages them and their roles.
    pub fn users(&self) -> Users {
        Users(self.nodes.clone())
    }

    /// After an unknown outcome, revoke the token and create it again.
    pub async fn create_token(&self, token: &NewToken) -> Result<CreatedToken, WriteError> {
        self.nodes.write_once(Request::post(TOKENS, token)).await
    }

    /// Like [`Cluster::create_token`], with a client certificate that can be used instead of the token.
    pub async fn create_certified_token(&self, token: &NewToken) -> Result<CertifiedToken, WriteError> {
        let mut body = serde_json::to_value(token).expect("strings are always JSON");
        body["certificate"] = true.into();
        self.nodes.write_once(Request::post(TOKENS, &body)).await
    }

    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, RequestError> {
        Ok(self.nodes.read_json::<TokenList>(Request::new(Method::GET, TOKENS)).await?.tokens)
    }

    pub async fn revoke_token(&self, name: &str) -> Result<(), WriteError> {
        let request = Request::named(Method::DELETE, TOKENS, name.as_bytes());
        self.nodes.write_once::<IgnoredAny>(request).await.map(drop)
    }

    async fn begin_listing(&self, request: Request) -> Result<Listing, RequestError> {
        Listing::begin(&self.nodes, self.with_consistency(request), self.revision).await
    }

    fn with_consistency(&self, request: Request) -> Request {
        match self.consistency {
            Some(level) => request.query("consistency", level.to_string()),
            None => request,
        }
    }
}

fn list_request(prefix: &[u8]) -> Request {
    Request::new(Method::GET, KEYS).query("prefix", prefix)
}

fn incr_request(key: &[u8], by: i64) -> Request {
    Request::named(Method::POST, "/v1/incr", key).query("by", by.to_string())
}
