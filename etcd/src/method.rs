//! The methods of the API, their paths, and who may call them.

use vaultdb_kv::Need;

use crate::wire::Wire;

/// In the order of [`METHODS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    RangeStream,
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
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    MemberAdd,
    MemberUpdate,
    MemberRemove,
    MemberPromote,
    Defragment,
    Hash,
    HashKv,
    Snapshot,
    MoveLeader,
    Downgrade,
    AuthEnable,
    AuthDisable,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
    Credentials,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Public,
    /// Any valid token. Takes no place of a request, so that an overloaded node can be examined.
    Identity,
    /// The service checks the grants for the keys or the lease in the request.
    Keys,
    /// Administration, which has places of its own and goes into the audit log. [`Method::need`] tells the grant.
    Operator,
}

/// With the path for gRPC, and that for the gateway after its version: empty if that lacks the method.
pub(crate) const METHODS: [(Method, &str, &str, Access); 50] = [
    (Method::Range, "/etcdserverpb.KV/Range", "kv/range", Access::Keys),
    (Method::RangeStream, "/etcdserverpb.KV/RangeStream", "", Access::Keys),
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
    (Method::LeaseGrant, "/etcdserverpb.Lease/LeaseGrant", "lease/grant", Access::Keys),
    (Method::LeaseRevoke, "/etcdserverpb.Lease/LeaseRevoke", "lease/revoke", Access::Keys),
    (Method::LeaseKeepAlive, "/etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive", Access::Identity),
    (Method::LeaseTimeToLive, "/etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive", Access::Keys),
    (Method::LeaseLeases, "/etcdserverpb.Lease/LeaseLeases", "lease/leases", Access::Operator),
    (Method::Lock, "/v3lockpb.Lock/Lock", "lock/lock", Access::Keys),
    (Method::Unlock, "/v3lockpb.Lock/Unlock", "lock/unlock", Access::Keys),
    (Method::Campaign, "/v3electionpb.Election/Campaign", "election/campaign", Access::Keys),
    (Method::Proclaim, "/v3electionpb.Election/Proclaim", "election/proclaim", Access::Keys),
    (Method::Leader, "/v3electionpb.Election/Leader", "election/leader", Access::Keys),
    (Method::Observe, "/v3electionpb.Election/Observe", "election/observe", Access::Keys),
    (Method::Resign, "/v3electionpb.Election/Resign", "election/resign", Access::Keys),
    (Method::MemberAdd, "/etcdserverpb.Cluster/MemberAdd", "cluster/member/add", Access::Operator),
    (Method::MemberUpdate, "/etcdserverpb.Cluster/MemberUpdate", "cluster/member/update", Access::Operator),
    (Method::MemberRemove, "/etcdserverpb.Cluster/MemberRemove", "cluster/member/remove", Access::Operator),
    (
        Method::MemberPromote,
        "/etcdserverpb.Cluster/MemberPromote",
        "cluster/member/promote",
        Access::Operator,
    ),
    (Method::Defragment, "/etcdserverpb.Maintenance/Defragment", "maintenance/defragment", Access::Operator),
    (Method::Hash, "/etcdserverpb.Maintenance/Hash", "maintenance/hash", Access::Operator),
    (Method::HashKv, "/etcdserverpb.Maintenance/HashKV", "maintenance/hashkv", Access::Operator),
    (Method::Snapshot, "/etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot", Access::Operator),
    (
        Method::MoveLeader,
        "/etcdserverpb.Maintenance/MoveLeader",
        "maintenance/transfer-leadership",
        Access::Operator,
    ),
    (Method::Downgrade, "/etcdserverpb.Maintenance/Downgrade", "maintenance/downgrade", Access::Operator),
    (Method::AuthEnable, "/etcdserverpb.Auth/AuthEnable", "auth/enable", Access::Operator),
    (Method::AuthDisable, "/etcdserverpb.Auth/AuthDisable", "auth/disable", Access::Operator),
    (Method::UserAdd, "/etcdserverpb.Auth/UserAdd", "auth/user/add", Access::Operator),
    (Method::UserGet, "/etcdserverpb.Auth/UserGet", "auth/user/get", Access::Operator),
    (Method::UserList, "/etcdserverpb.Auth/UserList", "auth/user/list", Access::Operator),
    (Method::UserDelete, "/etcdserverpb.Auth/UserDelete", "auth/user/delete", Access::Operator),
    (
        Method::UserChangePassword,
        "/etcdserverpb.Auth/UserChangePassword",
        "auth/user/changepw",
        Access::Operator,
    ),
    (Method::UserGrantRole, "/etcdserverpb.Auth/UserGrantRole", "auth/user/grant", Access::Operator),
    (Method::UserRevokeRole, "/etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke", Access::Operator),
    (Method::RoleAdd, "/etcdserverpb.Auth/RoleAdd", "auth/role/add", Access::Operator),
    (Method::RoleGet, "/etcdserverpb.Auth/RoleGet", "auth/role/get", Access::Operator),
    (Method::RoleList, "/etcdserverpb.Auth/RoleList", "auth/role/list", Access::Operator),
    (Method::RoleDelete, "/etcdserverpb.Auth/RoleDelete", "auth/role/delete", Access::Operator),
    (
        Method::RoleGrantPermission,
        "/etcdserverpb.Auth/RoleGrantPermission",
        "auth/role/grant",
        Access::Operator,
    ),
    (
        Method::RoleRevokePermission,
        "/etcdserverpb.Auth/RoleRevokePermission",
        "auth/role/revoke",
        Access::Operator,
    ),
    (Method::Credentials, "/vaultdb.Following/Credentials", "", Access::Operator),
];

const GATEWAY_VERSIONS: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

impl Method {
    pub(crate) fn find(wire: Wire, path: &str) -> Option<Self> {
        let row = match wire {
            Wire::Grpc => METHODS.iter().find(|(_, grpc, ..)| *grpc == path),
            Wire::Json => {
                let path = GATEWAY_VERSIONS.iter().find_map(|version| path.strip_prefix(version))?;
                // Older paths of the same methods.
                let path = path.strip_prefix("kv/").filter(|rest| rest.starts_with("lease/")).unwrap_or(path);
                METHODS.iter().find(|(_, _, gateway, _)| *gateway == path && !path.is_empty())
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

    /// Whether it is about keys, leases or locks, rather than the node or the cluster.
    pub(crate) fn is_for_applications(self) -> bool {
        self.access() == Access::Keys || matches!(self, Method::Watch | Method::LeaseKeepAlive)
    }

    /// Of a method with [`Access::Operator`].
    pub(crate) fn need(self) -> Need<'static> {
        match self {
            Method::Compact => Need::Compact,
            Method::LeaseLeases => Need::ListLeases,
            // Users may look at themselves and their roles. The service checks the name.
            Method::UserGet | Method::RoleGet => Need::Identity,
            Method::Credentials => Need::Admin,
            _ if self.path().starts_with("/etcdserverpb.Auth/") => Need::Admin,
            _ => Need::Operator,
        }
    }
}
