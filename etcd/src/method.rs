//! The methods of the API, their paths, and who may call them.

use vaultdb_kv::Need;

use crate::wire::Wire;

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

/// Defines [`Method`] and [`METHODS`]. A row has the path for gRPC, the path for the gateway after its version, and the [`Access`].
/// The second path is empty if the gateway lacks the method.
macro_rules! methods {
    ($($method:ident: $grpc:literal, $gateway:literal, $access:ident;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Method { $($method),* }

        pub(crate) const METHODS: &[(Method, &str, &str, Access)] = &[$((Method::$method, $grpc, $gateway, Access::$access)),*];
    };
}

methods! {
    Range: "/etcdserverpb.KV/Range", "kv/range", Keys;
    RangeStream: "/etcdserverpb.KV/RangeStream", "", Keys;
    Put: "/etcdserverpb.KV/Put", "kv/put", Keys;
    DeleteRange: "/etcdserverpb.KV/DeleteRange", "kv/deleterange", Keys;
    Txn: "/etcdserverpb.KV/Txn", "kv/txn", Keys;
    Compact: "/etcdserverpb.KV/Compact", "kv/compaction", Operator;
    // Each watch on the stream is checked when it is created.
    Watch: "/etcdserverpb.Watch/Watch", "watch", Identity;
    MemberList: "/etcdserverpb.Cluster/MemberList", "cluster/member/list", Identity;
    Status: "/etcdserverpb.Maintenance/Status", "maintenance/status", Identity;
    Alarm: "/etcdserverpb.Maintenance/Alarm", "maintenance/alarm", Identity;
    AuthStatus: "/etcdserverpb.Auth/AuthStatus", "auth/status", Identity;
    Authenticate: "/etcdserverpb.Auth/Authenticate", "auth/authenticate", Public;
    LeaseGrant: "/etcdserverpb.Lease/LeaseGrant", "lease/grant", Keys;
    LeaseRevoke: "/etcdserverpb.Lease/LeaseRevoke", "lease/revoke", Keys;
    LeaseKeepAlive: "/etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive", Identity;
    LeaseTimeToLive: "/etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive", Keys;
    LeaseLeases: "/etcdserverpb.Lease/LeaseLeases", "lease/leases", Operator;
    Lock: "/v3lockpb.Lock/Lock", "lock/lock", Keys;
    Unlock: "/v3lockpb.Lock/Unlock", "lock/unlock", Keys;
    Campaign: "/v3electionpb.Election/Campaign", "election/campaign", Keys;
    Proclaim: "/v3electionpb.Election/Proclaim", "election/proclaim", Keys;
    Leader: "/v3electionpb.Election/Leader", "election/leader", Keys;
    Observe: "/v3electionpb.Election/Observe", "election/observe", Keys;
    Resign: "/v3electionpb.Election/Resign", "election/resign", Keys;
    MemberAdd: "/etcdserverpb.Cluster/MemberAdd", "cluster/member/add", Operator;
    MemberUpdate: "/etcdserverpb.Cluster/MemberUpdate", "cluster/member/update", Operator;
    MemberRemove: "/etcdserverpb.Cluster/MemberRemove", "cluster/member/remove", Operator;
    MemberPromote: "/etcdserverpb.Cluster/MemberPromote", "cluster/member/promote", Operator;
    Defragment: "/etcdserverpb.Maintenance/Defragment", "maintenance/defragment", Operator;
    Hash: "/etcdserverpb.Maintenance/Hash", "maintenance/hash", Operator;
    HashKv: "/etcdserverpb.Maintenance/HashKV", "maintenance/hashkv", Operator;
    Snapshot: "/etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot", Operator;
    MoveLeader: "/etcdserverpb.Maintenance/MoveLeader", "maintenance/transfer-leadership", Operator;
    Downgrade: "/etcdserverpb.Maintenance/Downgrade", "maintenance/downgrade", Operator;
    AuthEnable: "/etcdserverpb.Auth/AuthEnable", "auth/enable", Operator;
    AuthDisable: "/etcdserverpb.Auth/AuthDisable", "auth/disable", Operator;
    UserAdd: "/etcdserverpb.Auth/UserAdd", "auth/user/add", Operator;
    UserGet: "/etcdserverpb.Auth/UserGet", "auth/user/get", Operator;
    UserList: "/etcdserverpb.Auth/UserList", "auth/user/list", Operator;
    UserDelete: "/etcdserverpb.Auth/UserDelete", "auth/user/delete", Operator;
    UserChangePassword: "/etcdserverpb.Auth/UserChangePassword", "auth/user/changepw", Operator;
    UserGrantRole: "/etcdserverpb.Auth/UserGrantRole", "auth/user/grant", Operator;
    UserRevokeRole: "/etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke", Operator;
    RoleAdd: "/etcdserverpb.Auth/RoleAdd", "auth/role/add", Operator;
    RoleGet: "/etcdserverpb.Auth/RoleGet", "auth/role/get", Operator;
    RoleList: "/etcdserverpb.Auth/RoleList", "auth/role/list", Operator;
    RoleDelete: "/etcdserverpb.Auth/RoleDelete", "auth/role/delete", Operator;
    RoleGrantPermission: "/etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant", Operator;
    RoleRevokePermission: "/etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke", Operator;
    Credentials: "/vaultdb.Following/Credentials", "", Operator;
}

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
