//! Turns etcd's flags into the limits of requests.

use vaultdb_etcd::FlagLimits;
use vaultdb_kv::limits::{TXN_LIST_MAX, TXN_LIST_MAX_MAX};
use vaultdb_kv::member::is_loopback;

use super::flags::Flags;
use super::settings::CLIENT_URL;
use crate::failure::Failure;

pub fn flag_limits(flags: &Flags) -> Result<FlagLimits, Failure> {
    let hosts = flags.list("host-whitelist");
    let client_urls = flags.urls("listen-client-urls", CLIENT_URL)?;
    let http_urls = flags.urls("listen-client-http-urls", "")?;
    let is_local = client_urls.iter().chain(&http_urls).all(|(_, url)| is_loopback(&url.address));
    Ok(FlagLimits {
        // Only a browser can bring a stranger's request to such a member. Any other one accepts all names by default, as etcd does.
        needs_own_host: is_local && hosts.is_empty(),
        refuses_json: flags.is_turned_off("enable-grpc-gateway"),
        hosts: if hosts.iter().any(|host| host == "*") { Vec::new() } else { hosts },
        write_bytes_max: count(flags, "max-request-bytes")?,
        learners_max: count(flags, "max-learners")?.or(flags.has("max-learners").then_some(0)),
        connection_streams_max: count(flags, "max-concurrent-streams")?,
    })
}

pub fn txn_list_max(flags: &Flags) -> Result<usize, Failure> {
    let wanted = count(flags, "max-txn-ops")?.unwrap_or(TXN_LIST_MAX);
    if wanted > TXN_LIST_MAX_MAX {
        log::warn!("flag --max-txn-ops is {wanted}, but the limit is {TXN_LIST_MAX_MAX}");
    }
    Ok(wanted.min(TXN_LIST_MAX_MAX))
}

fn count(flags: &Flags, name: &str) -> Result<Option<usize>, Failure> {
    Ok(flags.number(name)?.map(|number| number.try_into().unwrap_or(usize::MAX)))
}
