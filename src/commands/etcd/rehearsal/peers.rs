//! Checks the members of the running etcd: their versions, and whether the nodes in their places will accept each other.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use vaultdb_consensus::bootstrap::facts::{EtcdDataDir, EtcdDirMember};
use vaultdb_consensus::transport::rehearse_call;
use vaultdb_tls::Side;

use super::report::Report;
use crate::etcd_mode::EtcdSetup;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn check_peers(report: &Report, setup: &EtcdSetup, data: &EtcdDataDir) {
    // A sole member never uses its certificate for peers.
    if data.members.len() == 1 {
        return;
    }
    if setup.forces_new_cluster {
        report.refused("flag --force-new-cluster would split this member from the others: remove it");
    }
    let check = async |member: &EtcdDirMember| match member.id == data.member_id {
        true => check_own_certificate(report, setup, &member.address).await,
        false => call(report, setup, member).await,
    };
    join_all(data.members.iter().map(check)).await;
}

async fn check_own_certificate(report: &Report, setup: &EtcdSetup, address: &str) {
    let Some(certificate) = &setup.peer_certificate else { return };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    if let Err(reason) = certificate.check_own(Side::Called(host.into())).await {
        report.refused(format!("peers call this member at {host}, and its certificate {reason}"));
    }
}

async fn call(report: &Report, setup: &EtcdSetup, member: &EtcdDirMember) {
    let name = format!("member {:x} at {}", member.id, member.address);
    let called = timeout(CALL_TIMEOUT, rehearse_call(setup.peer_certificate.as_ref(), &member.address)).await;
    match called.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(version) => check_version(report, &name, &version),
        Err(error) if !is_unreachable(&error) => report.refused(format!("{name}: {error}")),
        Err(error) if member.is_learner => {
            report.unchecked(&name, format!("{error}. Start this learner, or remove it"))
        }
        Err(error) => report
            .refused(format!("{name}: {error}. A takeover waits for all voters, so remove it if it is lost")),
    }
}

fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
}

pub fn check_version(report: &Report, member: &str, version: &str) {
    match version.split('.').collect::<Vec<_>>()[..] {
        ["3", "5" | "6" | "7", ..] => report.passed(format!("{member} runs etcd {version}")),
        ["3", "4", ..] => report.unchecked(
            member,
            "etcd 3.4 can leave a log that is ahead of its database: upgrade it, or restore a snapshot",
        ),
        _ => report.refused(format!(
            "{member} runs etcd {version}, but this release takes over 3.5 to 3.7: use `vaultdb follow`"
        )),
    }
}
