//! Maps a path to a route, and lists the methods of each route with what they need.
//!
//! Compares the path as it was sent. actix-web's router would decode it first, so that `%2F`, `%00`, a line feed
//! or invalid UTF-8 in a key would match another route or none.

use actix_web::http::Method;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Keys,
    Key,
    Kv,
    List,
    Snapshot,
    Writes,
    Watch,
    Txn,
    Diff,
    History,
    Usage,
    Undo,
    Log,
    Search,
    Incr,
    Copy,
    Move,
    Compact,
    Leases,
    Lease,
    KeepAlive,
    Lock,
    Status,
    Join,
    Members,
    Member,
    Promote,
    MemberFaults,
    Leader,
    Follow,
    FollowPromote,
    Config,
    Quotas,
    Faults,
    Fault,
    Livez,
    Readyz,
    Metrics,
    Events,
    Observation,
    Cluster,
    OpenApi,
    Home,
    Tokens,
    Token,
    Sessions,
    Users,
    User,
    UserPassword,
    UserGrant,
    UserRevoke,
    Roles,
    Role,
    RoleGrant,
    RoleRevoke,
    ClusterSecret,
    Unknown,
}

/// What a request needs in a secure cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// No token.
    Public,
    /// A token, unless metrics are public.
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
    Operator,
    Admin,
    /// Admins, and users for themselves and their roles. The handler checks the name.
    AdminOrOwn,
    Join,
    JoinOrOperator,
}

/// The methods of a route and what they need.
type Methods = &'static [(Verb, Access)];

/// Path of each route and its methods, in the order of [`Route`]. `HEAD` is allowed where `GET` is.
pub(crate) const ROUTES: [(Route, &str, Methods); 57] = [
    (Route::Keys, "/key", &[(Verb::Post, Access::KeysOfRequest)]),
    (Route::Key, "/key/{key}", &[(Verb::Get, Access::ReadKey), (Verb::Delete, Access::WriteKey)]),
    (
        Route::Kv,
        "/v1/kv/{key}",
        &[(Verb::Get, Access::ReadKey), (Verb::Put, Access::WriteKey), (Verb::Delete, Access::WriteKey)],
    ),
    (Route::List, "/v1/kv", &[(Verb::Get, Access::KeysOfRequest), (Verb::Delete, Access::KeysOfRequest)]),
    (Route::Snapshot, "/v1/snapshot", &[(Verb::Get, Access::Operator)]),
    (Route::Writes, "/v1/writes/{term}-{log_index}", &[(Verb::Get, Access::Identity)]),
    (Route::Watch, "/v1/watch", &[(Verb::Get, Access::KeysOfRequest)]),
    (Route::Txn, "/v1/txn", &[(Verb::Post, Access::KeysOfRequest)]),
    (Route::Diff, "/v1/diff", &[(Verb::Get, Access::KeysOfRequest)]),
    (Route::History, "/v1/history", &[(Verb::Get, Access::KeysOfRequest)]),
    (Route::Usage, "/v1/usage", &[(Verb::Get, Access::KeysOfRequest)]),
    (Route::Undo, "/v1/undo", &[(Verb::Post, Access::KeysOfRequest)]),
    (Route::Log, "/v1/log", &[(Verb::Get, Access::KeysOfRequest)]),
    (Route::Search, "/v1/search", &[(Verb::Get, Access::KeysOfRequest)]),
    (Route::Incr, "/v1/incr/{key}", &[(Verb::Post, Access::WriteKey)]),
    (Route::Copy, "/v1/copy", &[(Verb::Post, Access::KeysOfRequest)]),
    (Route::Move, "/v1/move", &[(Verb::Post, Access::KeysOfRequest)]),
    (Route::Compact, "/v1/compact", &[(Verb::Post, Access::Compact)]),
    (Route::Leases, "/v1/leases", &[(Verb::Get, Access::ListLeases), (Verb::Post, Access::AnyWrite)]),
    // The handlers check the owner.
    (Route::Lease, "/v1/leases/{id}", &[(Verb::Get, Access::Identity), (Verb::Delete, Access::Identity)]),
    (Route::KeepAlive, "/v1/leases/{id}/keepalive", &[(Verb::Post, Access::Identity)]),
    (
        Route::Lock,
        "/v1/locks/{name}",
        &[
            (Verb::Get, Access::KeysOfRequest),
            (Verb::Post, Access::KeysOfRequest),
            (Verb::Delete, Access::KeysOfRequest),
        ],
    ),
    (Route::Status, "/status", &[(Verb::Get, Access::Identity)]),
    (Route::Join, "/join", &[(Verb::Post, Access::JoinOrOperator)]),
    (Route::Members, "/v1/members", &[(Verb::Get, Access::Operator)]),
    (Route::Member, "/v1/members/{name}", &[(Verb::Delete, Access::Operator)]),
    (Route::Promote, "/v1/members/{name}/promote", &[(Verb::Post, Access::Operator)]),
    (Route::MemberFaults, "/v1/members/{name}/faults", OPERATOR_METHODS),
    (Route::Leader, "/v1/leader", &[(Verb::Post, Access::Operator)]),
    (Route::Follow, "/v1/follow", OPERATOR_METHODS),
    (Route::FollowPromote, "/v1/follow/promote", &[(Verb::Post, Access::Operator)]),
    (Route::Config, "/v1/config", &[(Verb::Get, Access::Operator), (Verb::Post, Access::Admin)]),
    (
        Route::Quotas,
        "/v1/quotas",
        &[(Verb::Get, Access::Identity), (Verb::Put, Access::Admin), (Verb::Delete, Access::Admin)],
    ),
    (Route::Faults, "/v1/faults", OPERATOR_METHODS),
    (Route::Fault, "/v1/faults/{id}", &[(Verb::Delete, Access::Operator)]),
    (Route::Livez, "/livez", &[(Verb::Get, Access::Public)]),
    (Route::Readyz, "/readyz", &[(Verb::Get, Access::Public)]),
    (Route::Metrics, "/metrics", &[(Verb::Get, Access::Metrics)]),
    (Route::Events, "/v1/events", &[(Verb::Get, Access::Operator)]),
    (Route::Observation, "/v1/observation", &[(Verb::Get, Access::Operator)]),
    (Route::Cluster, "/v1/cluster", &[(Verb::Get, Access::Operator)]),
    (Route::OpenApi, "/openapi.json", &[(Verb::Get, Access::Public)]),
    (Route::Home, "/", &[(Verb::Get, Access::Public)]),
    (Route::Tokens, "/v1/tokens", &[(Verb::Get, Access::Admin), (Verb::Post, Access::Admin)]),
    (Route::Token, "/v1/tokens/{name}", &[(Verb::Delete, Access::Admin)]),
    (Route::Sessions, "/v1/sessions", &[(Verb::Post, Access::Public)]),
    (Route::Users, "/v1/users", &[(Verb::Get, Access::Admin), (Verb::Post, Access::Admin)]),
    (Route::User, "/v1/users/{name}", &[(Verb::Get, Access::AdminOrOwn), (Verb::Delete, Access::Admin)]),
    (Route::UserPassword, "/v1/users/{name}/password", &[(Verb::Post, Access::Admin)]),
    (Route::UserGrant, "/v1/users/{name}/grant", &[(Verb::Post, Access::Admin)]),
    (Route::UserRevoke, "/v1/users/{name}/revoke", &[(Verb::Post, Access::Admin)]),
    (Route::Roles, "/v1/roles", &[(Verb::Get, Access::Admin), (Verb::Post, Access::Admin)]),
    (Route::Role, "/v1/roles/{name}", &[(Verb::Get, Access::AdminOrOwn), (Verb::Delete, Access::Admin)]),
    (Route::RoleGrant, "/v1/roles/{name}/grant", &[(Verb::Post, Access::Admin)]),
    (Route::RoleRevoke, "/v1/roles/{name}/revoke", &[(Verb::Post, Access::Admin)]),
    (Route::ClusterSecret, "/v1/cluster-secret", &[(Verb::Get, Access::Join)]),
    (Route::Unknown, "unknown", &[]),
];

const OPERATOR_METHODS: Methods =
    &[(Verb::Get, Access::Operator), (Verb::Post, Access::Operator), (Verb::Delete, Access::Operator)];

impl Route {
    /// Whether its requests count as reads and writes of keys. The time of a watch or a lock is that of a wait.
    pub(crate) fn is_key_traffic(self) -> bool {
        let is_for_keys =
            |access| matches!(access, Access::ReadKey | Access::WriteKey | Access::KeysOfRequest);
        let (.., methods) = ROUTES[self as usize];
        methods.iter().any(|(_, access)| is_for_keys(*access)) && !matches!(self, Route::Watch | Route::Lock)
    }

    /// Finds the route of a path. Also returns the path's key, id or name, still encoded.
    pub(crate) fn find(path: &str) -> (Route, &str) {
        if let Some(key) = path.strip_prefix("/v1/kv/") {
            return (Route::Kv, key);
        }
        if let Some(key) = path.strip_prefix("/key/") {
            return (Route::Key, key);
        }
        if let Some(key) = path.strip_prefix("/v1/incr/") {
            return (Route::Incr, key);
        }
        if let Some(rest) = path.strip_prefix("/v1/leases/") {
            return rest.strip_suffix("/keepalive").map_or((Route::Lease, rest), |id| (Route::KeepAlive, id));
        }
        if let Some(name) = path.strip_prefix("/v1/locks/") {
            return (Route::Lock, name);
        }
        if let Some(id) = path.strip_prefix("/v1/writes/") {
            return (Route::Writes, id);
        }
        if let Some(rest) = path.strip_prefix("/v1/members/") {
            if let Some(name) = rest.strip_suffix("/promote") {
                return (Route::Promote, name);
            }
            return match rest.strip_suffix("/faults") {
                Some(name) => (Route::MemberFaults, name),
                None => (Route::Member, rest),
            };
        }
        if let Some(id) = path.strip_prefix("/v1/faults/") {
            return (Route::Fault, id);
        }
        if let Some(name) = path.strip_prefix("/v1/tokens/") {
            return (Route::Token, name);
        }
        for group in ["/v1/users/", "/v1/roles/"] {
            if let Some(rest) = path.strip_prefix(group) {
                let (name, action) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                return (Route::with_pattern(&format!("{group}{{name}}{action}")), name);
            }
        }
        (Route::with_pattern(path), "")
    }

    fn with_pattern(wanted: &str) -> Route {
        ROUTES.iter().find(|(_, pattern, _)| *pattern == wanted).map_or(Route::Unknown, |(route, ..)| *route)
    }

    /// The route's name in documentation and metrics.
    pub(crate) fn pattern(self) -> &'static str {
        ROUTES[self as usize].1
    }

    /// What a request with this method needs; `None` if the route does not support it.
    pub(crate) fn access(self, verb: Verb) -> Option<Access> {
        let verb = if verb == Verb::Head { Verb::Get } else { verb };
        let (.., methods) = ROUTES[self as usize];
        methods.iter().find(|(supported, _)| *supported == verb).map(|(_, access)| *access)
    }

    /// Whether the request reads replicated state, at a consistency level of the client's choice.
    pub(crate) fn reads_state(self, verb: Verb) -> bool {
        use Route::{
            Config, Diff, History, Key, Kv, List, Log, Quotas, Search, Snapshot, Tokens, Usage, Writes,
        };
        verb.is_read()
            && matches!(
                self,
                Key | Kv
                    | List
                    | Diff
                    | History
                    | Log
                    | Search
                    | Usage
                    | Snapshot
                    | Writes
                    | Tokens
                    | Config
                    | Quotas
            )
    }

    /// Whether the route is for keys, leases or locks.
    pub(crate) fn is_for_applications(self) -> bool {
        use Route::{Copy, Incr, Log, Move, Search, Txn, Undo, Usage, Watch, Writes};
        use Route::{Diff, History, KeepAlive, Key, Keys, Kv, Lease, Leases, List, Lock};
        matches!(self, Keys | Key | Kv | List | Writes | Watch | Txn | Diff | History | Usage | Undo)
            || matches!(self, Log | Search | Incr | Copy | Move | Leases | Lease | KeepAlive | Lock)
    }

    /// Whether the route shows or changes users or roles.
    pub(crate) fn is_for_users(self) -> bool {
        use Route::{Role, RoleGrant, RoleRevoke, Roles, User, UserGrant, UserPassword, UserRevoke, Users};
        matches!(
            self,
            Users | User | UserPassword | UserGrant | UserRevoke | Roles | Role | RoleGrant | RoleRevoke
        )
    }

    /// Whether operators use the request to examine a cluster, also one without a quorum.
    pub(crate) fn is_diagnostic(self, verb: Verb) -> bool {
        use Route::{Cluster, Events, Fault, Faults, MemberFaults, Members, Metrics, Observation, Status};
        matches!(
            self,
            Status | Members | Metrics | Events | Observation | Cluster | Faults | Fault | MemberFaults
        ) || (self == Route::Follow && verb.is_read())
    }

    /// Whether the request is served above the limit of connections: it is short, and shows what is wrong.
    pub(crate) fn is_probe(self) -> bool {
        matches!(self, Route::Livez | Route::Readyz | Route::Status | Route::Metrics | Route::Observation)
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
        for (route, pattern, _) in ROUTES {
            assert_eq!(Route::find(pattern).0, route, "{pattern}");
        }
        for unknown in ["", "*", "/status/", "/v1", "/v1/fault", "//key", "/KEY", "/k%65y/a"] {
            assert_eq!(Route::find(unknown).0, Route::Unknown, "{unknown}");
        }
    }

    /// Metrics index by the discriminants.
    #[test]
    fn tables_are_in_order() {
        assert!(ROUTES.iter().enumerate().all(|(i, (route, ..))| *route as usize == i));
        assert!(Verb::ALL.iter().enumerate().all(|(i, verb)| *verb as usize == i));
    }
}
