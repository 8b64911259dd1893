//! The table of routes: their paths, methods, rules of access and parameters, and how they are audited and counted.
//!
//! A path is compared as it was sent. actix-web's router would decode it first, so that `%2F`, `%00`, a line feed
//! or invalid UTF-8 in a key would match another route or none.

use std::sync::LazyLock;

use actix_web::http::Method;

/// Defines [`Route`] and [`ROUTES`]. A row has a name, a path and [`Flag`]s, and then each method with its [`Access`] and its own
/// query parameters.
macro_rules! routes {
    ($($route:ident $pattern:literal [$($flag:ident)*] $($verb:ident: $access:ident ($($name:ident)*)),*;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Route { $($route),* }

        pub(crate) const ROUTES: &[Row] = &[$(Row {
            route: Route::$route,
            pattern: $pattern,
            flags: 0 $(| Flag::$flag.bit())*,
            methods: &[$((Verb::$verb, Access::$access, &[$(stringify!($name)),*])),*],
        }),*];
    };
}

// The first row that matches a path wins. So frequent routes come first, and `/{id}/keepalive` comes before `/{id}`.
routes! {
    Kv "/v1/kv/{key}" [Data Traffic ReadsState AuditWrites]
        Get: ReadKey (redirect revision changed_since),
        Put: WriteKey (ack redirect ttl lease),
        Delete: WriteKey (ack redirect);
    // Clients that follow redirects may always send `redirect`, although any node serves a read itself.
    Key "/key/{key}" [Data Traffic ReadsState AuditWrites]
        Get: ReadKey (redirect revision changed_since),
        Delete: WriteKey (ack redirect);
    Keys "/key" [Data Traffic AuditWrites] Post: KeysOfRequest (ack redirect);
    Txn "/v1/txn" [Data Traffic AuditWrites] Post: KeysOfRequest (ack redirect);
    Incr "/v1/incr/{key}" [Data Traffic AuditWrites] Post: WriteKey (by ttl redirect);
    List "/v1/kv" [Data Traffic ReadsState AuditWrites Resumable]
        Get: KeysOfRequest (prefix start end limit reverse keys_only cursor revision changed_since separator authors),
        Delete: KeysOfRequest (prefix all ack redirect);

    // The handlers check the owner of a lease.
    KeepAlive "/v1/leases/{id}/keepalive" [Data] Post: Identity ();
    Lease "/v1/leases/{id}" [Data AuditWrites] Get: Identity (), Delete: Identity ();
    Leases "/v1/leases" [Data AuditWrites] Get: ListLeases (after limit), Post: AnyWrite ();
    Lock "/v1/locks/{name}" [Data AuditWrites] Get: KeysOfRequest (), Post: KeysOfRequest (), Delete: KeysOfRequest (lease);
    Writes "/v1/writes/{term}-{log_index}" [Data ReadsState] Get: Identity ();
    Watch "/v1/watch" [Data Resumable] Get: KeysOfRequest (key prefix start end since until before kinds);

    Search "/v1/search" [Data Traffic ReadsState Resumable]
        Get: KeysOfRequest (text ignore_case prefix start end limit keys_only cursor revision);
    Diff "/v1/diff" [Data Traffic ReadsState] Get: KeysOfRequest (prefix from to after limit lines tz);
    History "/v1/history" [Data Traffic ReadsState] Get: KeysOfRequest (key before limit);
    Log "/v1/log" [Data Traffic ReadsState] Get: KeysOfRequest (prefix by since before limit tz);
    Usage "/v1/usage" [Data Traffic ReadsState] Get: KeysOfRequest (prefix separator sort limit window exact);
    Undo "/v1/undo" [Data Traffic AuditChanges] Post: KeysOfRequest (prefix all from to skip_leased after pass grow_after tz);
    Copy "/v1/copy" [Data Traffic AuditWrites]
        Post: KeysOfRequest (key prefix to overwrite dry_run revision after part);
    Move "/v1/move" [Data Traffic AuditWrites]
        Post: KeysOfRequest (key prefix to overwrite dry_run revision after part);

    Livez "/livez" [Probe AnyHost AnyParameters] Get: Public (verbose);
    Readyz "/readyz" [Probe AnyHost AnyParameters] Get: Public (verbose);
    Status "/status" [Probe Diagnostic] Get: Identity ();
    Metrics "/metrics" [Probe Diagnostic AnyParameters] Get: Metrics ();
    Observation "/v1/observation" [Probe Diagnostic] Get: Operator (since figures_since_ms);
    Events "/v1/events" [Diagnostic] Get: Operator (since);
    Cluster "/v1/cluster" [Diagnostic] Get: Monitor ();
    OpenApi "/openapi.json" [] Get: Public ();
    Home "/" [AnyParameters] Get: Public ();

    Snapshot "/v1/snapshot" [ReadsState AuditDownloads] Get: Operator (authors);
    Compact "/v1/compact" [AuditChanges] Post: Compact ();
    Config "/v1/config" [ReadsState AuditChanges] Get: Operator (), Post: Admin ();
    Quotas "/v1/quotas" [ReadsState AuditChanges] Get: Identity (), Put: Admin (prefix all), Delete: Admin (prefix all);
    Follow "/v1/follow" [Diagnostic AuditChanges] Get: Operator (), Post: Operator (), Delete: Operator ();
    FollowPromote "/v1/follow/promote" [AuditChanges] Post: Operator ();

    Join "/join" [AuditChanges] Post: JoinOrOperator ();
    Leader "/v1/leader" [AuditChanges] Post: Operator ();
    Promote "/v1/members/{name}/promote" [AuditChanges] Post: Operator ();
    MemberFaults "/v1/members/{name}/faults" [Faults AuditChanges] Get: Operator (), Post: Operator (), Delete: Operator ();
    Member "/v1/members/{name}" [AuditChanges] Delete: Operator ();
    Members "/v1/members" [Diagnostic] Get: Monitor ();
    Fault "/v1/faults/{id}" [Faults AuditChanges] Delete: Operator ();
    Faults "/v1/faults" [Faults AuditChanges] Get: Operator (), Post: Operator (), Delete: Operator ();

    ClusterSecret "/v1/cluster-secret" [AuditDownloads] Get: Join ();
    Token "/v1/tokens/{name}" [AuditChanges] Delete: Admin ();
    Tokens "/v1/tokens" [ReadsState AuditChanges] Get: Admin (), Post: Admin ();
    Sessions "/v1/sessions" [] Post: Public (), Delete: Identity ();
    Caller "/v1/caller" [Diagnostic] Get: Identity ();
    UserPassword "/v1/users/{name}/password" [Users] Post: AdminOrOwn ();
    UserGrant "/v1/users/{name}/grant" [Users] Post: Admin ();
    UserRevoke "/v1/users/{name}/revoke" [Users] Post: Admin ();
    User "/v1/users/{name}" [Users] Get: AdminOrOwn (), Delete: Admin ();
    Users "/v1/users" [Users] Get: Admin (after), Post: Admin ();
    RoleGrant "/v1/roles/{name}/grant" [Users] Post: Admin ();
    RoleRevoke "/v1/roles/{name}/revoke" [Users] Post: Admin ();
    Role "/v1/roles/{name}" [Users] Get: AdminOrOwn (), Delete: Admin ();
    Roles "/v1/roles" [Users] Get: Admin (after), Post: Admin ();

    Unknown "unknown" [];
}

pub(crate) struct Row {
    pub(crate) route: Route,
    pub(crate) pattern: &'static str,
    flags: u32,
    pub(crate) methods: &'static [MethodRow],
}

/// A method, what it needs, and its own query parameters.
pub(crate) type MethodRow = (Verb, Access, &'static [&'static str]);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Flag {
    /// The route is for keys, leases or locks. A tiebreaker refuses it, and its slow requests are logged.
    Data,
    /// The route's requests count as reads and writes of keys. Watches and locks do not, because their time is that of a wait.
    Traffic,
    /// `GET` reads replicated state, at a consistency level of the client's choice.
    ReadsState,
    /// The client may continue from a revision later, so the response names the cluster.
    Resumable,
    /// The route is served above the limit of connections, because it is short and shows what is wrong.
    Probe,
    /// Operators examine a cluster with `GET`, so that works without a quorum.
    Diagnostic,
    /// The route is for fault injection. All its methods work without a quorum.
    Faults,
    /// The route is for users or roles. All its requests are audited, as on the etcd port. The name in its path has no slash.
    Users,
    /// The route's changes are always audited.
    AuditChanges,
    /// The route's changes are audited if writes of keys are.
    AuditWrites,
    /// `GET` is audited: a backup has all data, and the cluster secret makes a node a member.
    AuditDownloads,
    /// The route ignores all unknown parameters, because load balancers, scrapers and links add their own.
    AnyParameters,
    /// The route is served under any host name.
    AnyHost,
}

impl Flag {
    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// What a request needs in a secure cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// No token.
    Public,
    /// Like `Monitor`, unless metrics are public.
    Metrics,
    /// Any valid token.
    Identity,
    /// Of the key in the path.
    ReadKey,
    WriteKey,
    /// The keys are in the query or the body, so the handler checks them before it does anything.
    KeysOfRequest,
    /// Operators, and certificates that have all keys.
    Compact,
    ListLeases,
    /// A grant to write any prefix.
    AnyWrite,
    /// Monitors and operators.
    Monitor,
    Operator,
    Admin,
    /// Admins, and users for themselves and their roles. The handler checks the name.
    AdminOrOwn,
    Join,
    JoinOrOperator,
}

/// For each route whose path has a variable part, the text before and after that.
static AFFIXES: LazyLock<Vec<Option<(&str, &str)>>> = LazyLock::new(|| {
    let affixes = |row: &Row| Some((row.pattern.split_once('{')?.0, row.pattern.rsplit_once('}')?.1));
    ROUTES.iter().map(affixes).collect()
});

impl Route {
    pub(crate) fn all() -> impl Iterator<Item = Route> {
        ROUTES.iter().map(|row| row.route)
    }

    /// Finds the route of a path. Also returns the path's key, id or name, still encoded.
    pub(crate) fn find(path: &str) -> (Route, &str) {
        Route::all().find_map(|route| Some((route, route.match_path(path)?))).unwrap_or((Route::Unknown, ""))
    }

    /// Returns the route and the verb that serve a request. HAProxy's health check sends `OPTIONS`, by default to `/`.
    pub(crate) fn with_method(self, method: &Method) -> (Route, Verb) {
        match (self, method) {
            (Route::Livez, &Method::OPTIONS) => (Route::Livez, Verb::Get),
            (Route::Readyz | Route::Home, &Method::OPTIONS) => (Route::Readyz, Verb::Get),
            _ => (self, Verb::of(method)),
        }
    }

    pub(crate) fn match_path(self, path: &str) -> Option<&str> {
        let Some((prefix, suffix)) = AFFIXES[self as usize] else {
            return (path == self.pattern()).then_some("");
        };
        let name = path.strip_prefix(prefix)?.strip_suffix(suffix)?;
        (!self.has(Flag::Users) || !name.contains('/')).then_some(name)
    }

    /// The route's name in documentation and metrics.
    pub(crate) fn pattern(self) -> &'static str {
        ROUTES[self as usize].pattern
    }

    pub(crate) fn has(self, flag: Flag) -> bool {
        ROUTES[self as usize].flags & flag.bit() != 0
    }

    /// `HEAD` is allowed where `GET` is.
    fn method(self, verb: Verb) -> Option<&'static MethodRow> {
        let verb = if verb == Verb::Head { Verb::Get } else { verb };
        ROUTES[self as usize].methods.iter().find(|(supported, ..)| *supported == verb)
    }

    /// What a request with this method needs; `None` if the route does not support it.
    pub(crate) fn access(self, verb: Verb) -> Option<Access> {
        self.method(verb).map(|(_, access, _)| *access)
    }

    /// All query parameters that a request with this method accepts.
    pub(crate) fn parameters(self, verb: Verb) -> impl Iterator<Item = &'static str> {
        let own = self.method(verb).map_or(&[][..], |(.., names)| names);
        let of_reads: &[&str] =
            if self.reads_state(verb) { &["consistency", "max_staleness", "min_revision"] } else { &[] };
        own.iter().chain(of_reads).copied().chain(["timeout"])
    }

    pub(crate) fn reads_state(self, verb: Verb) -> bool {
        verb.is_read() && self.has(Flag::ReadsState)
    }

    /// The value of the `Allow` header.
    pub(crate) fn allow(self) -> String {
        let methods = Verb::ALL.into_iter().filter(|verb| self.access(*verb).is_some()).map(Verb::as_str);
        methods.collect::<Vec<_>>().join(", ")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Head,
    Put,
    Post,
    Delete,
    Other,
}

impl Verb {
    /// In the order of the discriminants.
    pub(crate) const ALL: [Verb; 6] =
        [Verb::Get, Verb::Head, Verb::Put, Verb::Post, Verb::Delete, Verb::Other];

    pub(crate) fn of(method: &Method) -> Verb {
        match *method {
            Method::GET => Verb::Get,
            Method::HEAD => Verb::Head,
            Method::PUT => Verb::Put,
            Method::POST => Verb::Post,
            Method::DELETE => Verb::Delete,
            _ => Verb::Other,
        }
    }

    /// Whether it changes nothing.
    pub(crate) fn is_read(self) -> bool {
        matches!(self, Verb::Get | Verb::Head)
    }

    pub(crate) fn is_change(self) -> bool {
        matches!(self, Verb::Put | Verb::Post | Verb::Delete)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::Head => "HEAD",
            Verb::Put => "PUT",
            Verb::Post => "POST",
            Verb::Delete => "DELETE",
            Verb::Other => "other",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A path names one route by its raw bytes. A trailing slash belongs to a key or makes the path unknown.
    #[test]
    fn finds_routes() {
        assert_eq!(Route::find("/key"), (Route::Keys, ""));
        assert_eq!(Route::find("/key/"), (Route::Key, ""));
        assert_eq!(Route::find("/key/a%2Fb/"), (Route::Key, "a%2Fb/"));
        assert_eq!(Route::find("/v1/kv//"), (Route::Kv, "/"));
        assert_eq!(Route::find("/v1/kv"), (Route::List, ""));
        assert_eq!(Route::find("/v1/kv/"), (Route::Kv, ""));
        assert_eq!(Route::find("/v1/faults"), (Route::Faults, ""));
        assert_eq!(Route::find("/v1/faults/7"), (Route::Fault, "7"));
        assert_eq!(Route::find("/v1/tokens/app"), (Route::Token, "app"));
        assert_eq!(Route::find("/v1/users/grant"), (Route::User, "grant"));
        assert_eq!(Route::find("/v1/roles/a%2Fb/grant"), (Route::RoleGrant, "a%2Fb"));
        assert_eq!(Route::find("/v1/users/a/b").0, Route::Unknown);
        assert_eq!(Route::find("/v1/writes/3-17"), (Route::Writes, "3-17"));
        assert_eq!(Route::find("/v1/members/n.1"), (Route::Member, "n.1"));
        assert_eq!(Route::find("/v1/members/promote"), (Route::Member, "promote"));
        assert_eq!(Route::find("/v1/members/n.1/promote"), (Route::Promote, "n.1"));
        assert_eq!(Route::find("/v1/members/n.1/faults"), (Route::MemberFaults, "n.1"));
        assert_eq!(Route::find("/v1/members/a/b"), (Route::Member, "a/b"));
        for &Row { route, pattern, .. } in ROUTES {
            assert_eq!(Route::find(pattern).0, route, "{pattern}");
        }
        for unknown in ["", "*", "/status/", "/v1", "/v1/fault", "//key", "/KEY", "/k%65y/a"] {
            assert_eq!(Route::find(unknown).0, Route::Unknown, "{unknown}");
        }
    }

    /// Metrics index by the discriminants.
    #[test]
    fn methods_are_in_order() {
        assert!(Verb::ALL.iter().enumerate().all(|(i, verb)| *verb as usize == i));
    }
}
