//! Checks, without writing or listening, what the real start finds out by doing so.

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{access, statfs, Access};
use rustix::process::geteuid;
use socket2::{Domain, Socket, Type};
use vaultdb_config::Config;
use vaultdb_kv::disk::spare_bytes;
use vaultdb_kv::units::show_size;
use vaultdb_storage::measure_volume;

use super::report::Report;
use crate::etcd_layout::Layout;
use crate::etcd_mode::EtcdSetup;
use crate::node_options::disk_settings;

/// These are the numbers in statfs(2) of ext4, XFS, btrfs, ZFS, F2FS, tmpfs and overlayfs.
const WITH_HARD_LINKS: [i128; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];
/// A new log has the segment that it writes, and the next one.
const LOG_SEGMENTS: u64 = 2;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub fn check_files(report: &Report, layout: &Layout, config: &Config) {
    let member = layout.dir.join("member");
    let snap = member.join("snap");
    let audit_log = config.audit_log.iter().filter(|file| *file != Path::new("-"));
    for path in [&member, &snap, &layout.own_dir()].into_iter().chain(&layout.wal_dir).chain(audit_log) {
        report.require(
            check_writable(path).map_err(|error| format!("cannot write to {}: {error}", path.display())),
        );
    }
    if are_on_different_mounts(&snap, &member) {
        report.refused(format!(
            "{} is a mount of its own, so etcd's database cannot be moved out of it",
            snap.display()
        ));
    }
    // Root may do everything, which says nothing about the user as whom the member runs.
    let owner = fs::metadata(layout.database()).map_or(0, |file| file.uid());
    if geteuid().is_root() && owner != 0 {
        report.unchecked(
            "permissions",
            format!("etcd's data belongs to user {owner}: run the rehearsal as that user"),
        );
    }
}

/// A bind mount has the device of its source. But the kernel refuses a rename between two mounts before it looks for the file.
fn are_on_different_mounts(one: &Path, other: &Path) -> bool {
    const MISSING: &str = "vaultdb-dry-run.missing";
    let renamed = fs::rename(one.join(MISSING), other.join(MISSING));
    device(one) != device(other) || renamed.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

/// A missing file or folder would be created in its parent.
fn check_writable(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let existing = path.parent().filter(|_| !path.exists()).unwrap_or(&path);
    Ok(access(existing, Access::WRITE_OK)?)
}

/// The conversion tries a hard link in the scratch directory.
pub fn check_hard_links(report: &Report, layout: &Layout, scratch: &Path) {
    let home = layout.home();
    let is_known = statfs(&home).is_ok_and(|found| WITH_HARD_LINKS.contains(&found.f_type.into()));
    if !is_known && device(&home) != device(scratch) {
        report.unchecked(
            "hard links",
            "the file system of the data is of an unknown type: give a --scratch-dir on it",
        );
    }
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.dev())
}

/// The scratch directory must be empty again, since it may be on the same disk.
pub fn check_space(
    report: &Report,
    layout: &Layout,
    config: &Config,
    snapshot_bytes: u64,
    converted_bytes: u64,
) {
    let settings = disk_settings(config);
    check_free(report, &layout.home(), |total_bytes| {
        // The sorted copy is gone by the time that the node needs its reserve.
        converted_bytes + snapshot_bytes.max(spare_bytes(&settings, total_bytes))
    });
    if let Some(dir) = &layout.wal_dir {
        check_free(report, dir, |_| LOG_SEGMENTS * config.wal_segment_bytes);
    }
}

/// `needed_bytes` gets the size of the file system.
fn check_free(report: &Report, dir: &Path, needed_bytes: impl Fn(u64) -> u64) {
    let what = format!("disk space in {}", dir.display());
    let space = match measure_volume(dir) {
        Ok(space) => space,
        Err(error) => return report.unchecked(&what, error),
    };
    let needed_bytes = needed_bytes(space.total_bytes);
    let text = format!(
        "{what}: {} are needed, and {} are free",
        show_size(needed_bytes),
        show_size(space.free_bytes)
    );
    if space.free_bytes < needed_bytes {
        report.refused(text);
    } else {
        report.passed(text);
    }
}

/// etcd listens at the addresses of the flags, and will release them. Only the HTTP port is new.
pub fn check_addresses(report: &Report, setup: &EtcdSetup, config: &Config) {
    let of_etcd = setup.peer_addresses.iter().chain(setup.ports.keys()).map(|name| (name, false));
    let http = Some((&config.haddr, true)).filter(|(name, _)| !name.is_empty());
    let mut taken: Vec<SocketAddr> = Vec::new();
    for (name, is_new) in of_etcd.chain(http) {
        let checked = own_address(name).and_then(|own| {
            let is_served = is_new && TcpStream::connect_timeout(&own, CONNECT_TIMEOUT).is_ok();
            let is_taken = is_served || taken.iter().any(|other| overlap(own, *other));
            (!is_taken).then_some(own).ok_or(io::ErrorKind::AddrInUse.into())
        });
        let checked = checked.map_err(|error| format!("cannot listen on {name}: {error}"));
        if let Some(own) = report.require(checked) {
            taken.push(own);
        }
    }
}

/// Returns the address at which the node would listen for this name.
fn own_address(name: &str) -> io::Result<SocketAddr> {
    let own = name.to_socket_addrs()?.filter(|address| is_own(*address));
    own.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::AddrNotAvailable.into())
}

/// With the port 0, the system checks only the IP address, as it does for an outgoing connection. The socket never listens.
fn is_own(mut address: SocketAddr) -> bool {
    address.set_port(0);
    Socket::new(Domain::for_address(address), Type::STREAM, None)
        .is_ok_and(|socket| socket.bind(&address.into()).is_ok())
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    // The unspecified address of IPv6 includes IPv4.
    let covers =
        |all: SocketAddr, part: SocketAddr| all.ip().is_unspecified() && (all.is_ipv6() || part.is_ipv4());
    one.port() == other.port() && (one.ip() == other.ip() || covers(one, other) || covers(other, one))
}
