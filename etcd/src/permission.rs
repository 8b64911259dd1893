//! Converts the permissions of roles from and to etcd's messages.

use vaultdb_kv::users::{Permission, Rights};

use crate::proto::etcdserverpb::permission::Type;
use crate::proto::etcdserverpb::{self as proto};

/// `None` if it is invalid.
pub(crate) fn decode(
    proto::Permission { perm_type, key, range_end }: proto::Permission,
) -> Option<Permission> {
    let rights = match Type::try_from(perm_type).ok()? {
        Type::Read => Rights::Read,
        Type::Write => Rights::Write,
        Type::Readwrite => Rights::ReadWrite,
    };
    Some(Permission { key: key.into(), end: range_end.into(), rights }).filter(Permission::is_valid)
}

pub(crate) fn encode(Permission { key, end, rights }: &Permission) -> proto::Permission {
    let perm_type = match rights {
        Rights::Read => Type::Read,
        Rights::Write => Type::Write,
        Rights::ReadWrite => Type::Readwrite,
    };
    proto::Permission { perm_type: perm_type.into(), key: key.clone().into(), range_end: end.clone().into() }
}
