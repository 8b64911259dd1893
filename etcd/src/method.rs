//! The methods of the API, their paths, and who may call them.

use crate::wire::Wire;

/// In the order of [`METHODS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    MemberList,
    Status,
    Alarm,
    AuthStatus,
    Authenticate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Public,
    /// Any valid token. Takes no place of a request, so that an overloaded node can be examined.
    Identity,
    /// The service checks the grants for the keys in the request.
    Keys,
    Operator,
}

/// With the path for gRPC, and that for the gateway after its version.
pub(crate) const METHODS: [(Method, &str, &str, Access); 11] = [
    (Method::Range, "/etcdserverpb.KV/Range", "kv/range", Access::Keys),
    (Method::Put, "/etcdserverpb.KV/Put", "kv/put", Access::Keys),
    (Method::DeleteRange, "/etcdserverpb.KV/DeleteRange", "kv/deleterange", Access::Keys),
    (Method::Txn, "/etcdserverpb.KV/Txn", "kv/txn", Access::Keys),
    (Method::Compact, "/etcdserverpb.KV/Compact", "kv/compaction", Access::Operator),
    // Each watch on the stream is checked when it is created.
    (Method::Watch, "/etcdserverpb.Watch/Watch", "watch", Access::Identity),
    (Method::MemberList, "/etcdserverpb.Cluster/MemberList", "cluster/member/list", Access::Identity),
    (Method::Status, "/etcdserverpb.Maintenance/Status", "maintenance/status", Access::Identity),
    (Method::Alarm, "/etcdserverpb.Maintenance/Alarm", "maintenance/alarm", Access::Identity),
    (Method::AuthStatus, "/etcdserverpb.Auth/AuthStatus", "auth/status", Access::Identity),
    (Method::Authenticate, "/etcdserverpb.Auth/Authenticate", "auth/authenticate", Access::Public),
];

const GATEWAY_VERSIONS: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

impl Method {
    pub(crate) fn find(wire: Wire, path: &str) -> Option<Self> {
        let row = match wire {
            Wire::Grpc => METHODS.iter().find(|(_, grpc, ..)| *grpc == path),
            Wire::Json => {
                let path = GATEWAY_VERSIONS.iter().find_map(|version| path.strip_prefix(version))?;
                METHODS.iter().find(|(_, _, gateway, _)| *gateway == path)
            }
        };
        row.map(|(method, ..)| *method)
    }

    pub(crate) fn path(self) -> &'static str {
        METHODS[self as usize].1
    }

    pub(crate) fn name(self) -> &'static str {
        self.path().rsplit('/').next().unwrap_or_default()
    }

    pub(crate) fn access(self) -> Access {
        METHODS[self as usize].3
    }
}
