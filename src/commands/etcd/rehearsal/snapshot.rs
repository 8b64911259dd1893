//! Gets the status and a snapshot from the member of etcd whose flags the rehearsal has.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use vaultdb_etcd::proto::etcdserverpb::StatusResponse;
use vaultdb_etcd::RunningEtcd;
use vaultdb_kv::etcd_member::Url;
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::text;
use vaultdb_kv::units::show_size;
use vaultdb_storage::measure_volume;

use super::arguments::RehearsalArgs;
use crate::commands::etcd::flags::Flags;
use crate::commands::etcd::settings::CLIENT_URL;
use crate::commands::etcd_access::read_pem;
use crate::commands::progress;
use crate::input_file::read_text;

/// The scratch directory takes the snapshot, its sorted copy and the converted data.
const COPIES: u64 = 3;
/// etcd may use the same disk, and allocates 64 MB for each file of its log.
const LEFT_FREE_BYTES: u64 = 256 << 20;

pub struct Snapshot {
    /// The file has no name, so it ends with the process.
    pub file: File,
    pub bytes: u64,
    pub status: StatusResponse,
}

pub async fn download(args: &RehearsalArgs, flags: &Flags, scratch: &Path) -> Result<Snapshot, String> {
    let mut failures = Vec::new();
    // A certificate may name only some of the addresses, and sign in only at those with TLS.
    for (url, is_https) in own_urls(flags)? {
        let attempt = async {
            let etcd = connect(args, flags, &url, is_https).await?;
            save(&etcd, scratch).await
        };
        match attempt.await {
            Ok(snapshot) => return Ok(snapshot),
            Err(reason) => failures.push(format!("{url}: {reason}")),
        }
    }
    Err(failures.join("; "))
}

/// The advertised URLs come last, because they may lead to another member through a load balancer.
fn own_urls(flags: &Flags) -> Result<Vec<(String, bool)>, String> {
    let mut urls = Vec::new();
    for (name, default) in [("listen-client-urls", CLIENT_URL), ("advertise-client-urls", "")] {
        for (text, Url { is_https, address }) in
            flags.urls(name, default).map_err(|error| error.to_string())?
        {
            let text = match address.parse::<SocketAddr>() {
                Ok(any) if any.ip().is_unspecified() => {
                    text.replace(&address, &format!("127.0.0.1:{}", any.port()))
                }
                _ => text,
            };
            if !urls.iter().any(|(known, _)| *known == text) {
                urls.push((text, is_https));
            }
        }
    }
    Ok(urls)
}

async fn connect(
    args: &RehearsalArgs,
    flags: &Flags,
    url: &str,
    is_https: bool,
) -> Result<RunningEtcd, String> {
    let mut credentials = args.access.credentials()?;
    if is_https && !args.access.is_tls() {
        let read = |name| flags.get(name).map(Path::new).map(read_pem).transpose();
        credentials = Credentials {
            ca: read("trusted-ca-file")?,
            cert: read("cert-file")?,
            key: read("key-file")?,
            ..credentials
        };
    }
    let token = args.etcd_token_file.as_deref().map(read_token).transpose()?;
    RunningEtcd::connect(url, &credentials, token.as_deref()).await
}

fn read_token(file: &Path) -> Result<String, String> {
    let failed = |reason: String| format!("flag --etcd-token-file: {reason}");
    let content = read_text(file).map_err(|error| failed(error.to_string()))?;
    text::token_of_file(&content).map_err(|error| failed(error.to_string()))
}

async fn save(etcd: &RunningEtcd, scratch: &Path) -> Result<Snapshot, String> {
    let status = etcd.status().await?;
    let expected_bytes = status.db_size.unsigned_abs();
    let free_bytes = measure_volume(scratch).map_err(|error| error.to_string())?.free_bytes;
    let bytes_max = free_bytes.saturating_sub(LEFT_FREE_BYTES) / COPIES;
    if expected_bytes > bytes_max {
        let needed = show_size(expected_bytes.saturating_mul(COPIES).saturating_add(LEFT_FREE_BYTES));
        return Err(format!(
            "the rehearsal needs {needed}, but {} are free: give another --scratch-dir",
            show_size(free_bytes)
        ));
    }
    let file = tempfile::tempfile_in(scratch).map_err(|error| error.to_string())?;
    let progress = progress::of_total_bytes("downloading", expected_bytes);
    let bytes = etcd.save_snapshot(progress.wrap_write(&file), bytes_max).await?;
    Ok(Snapshot { file, bytes, status })
}
