//! `vaultdb backup save --format etcd`: converts a backup while it arrives, so it works with the nodes of every release.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use vaultdb_etcd_data::{Auth, Database, EtcdDataError, SnapshotWriter, Written};
use vaultdb_storage::BackupFile;

use super::download::Nodes;
use super::durable_file::{parent, save_as};
use super::input::failed_at;
use crate::commands::output::{print, remark};
use crate::commands::progress;
use crate::failure::Failure;
use crate::input_file::is_standard_stream;

const AUTH_OFF: &str = "this cluster is secure, but etcd would let anyone in, because the snapshot lacks the user root with the role \
                        root: create that user and save it with the credentials, or allow an open etcd with --insecure";

pub fn save(file: &Path, nodes: &Nodes, insecure: bool) -> Result<(), Failure> {
    if is_standard_stream(file) {
        let name = Path::new("the snapshot");
        let written = convert(name, nodes, insecure, &std::env::temp_dir(), io::stdout())?;
        remark(report(name, &written).trim_end());
        return Ok(());
    }
    let written = save_as(file, |partial, out| {
        let written = convert(file, nodes, insecure, parent(file), out)?;
        let _progress = progress::of_time("verifying");
        Database::open(File::open(partial).map_err(failed_at(partial))?).map_err(failed_at(partial))?;
        Ok(written)
    })?;
    print(report(file, &written))
}

fn convert(
    name: &Path,
    nodes: &Nodes,
    insecure: bool,
    scratch_dir: &Path,
    out: impl Write + Send,
) -> Result<Written, Failure> {
    let failed = failed_at::<EtcdDataError>(name);
    let mut writer = SnapshotWriter::new(scratch_dir, u64::MAX, Auth::default()).map_err(failed)?;
    let sort = |downloaded| {
        let mut backup = BackupFile::new(Path::new("the backup"), downloaded);
        while let Some(piece) = backup.next_piece()? {
            writer.add(piece).map_err(failed)?;
            if writer.loses_auth() && !insecure {
                return Err(Failure::other(AUTH_OFF));
            }
        }
        Ok(())
    };
    nodes.download_and_read(|_| Ok(()), sort)?;
    let progress = progress::of_bytes("writing");
    progress::set_estimated_bytes(&progress, writer.estimated_bytes());
    writer.finish(progress.wrap_write(out)).map_err(failed)
}

fn report(name: &Path, Written { header, keys, auth, omitted_tokens }: &Written) -> String {
    let mut lines = vec![
        format!("{} is saved in etcd's format", name.display()),
        format!("revision: {}", header.revision),
        format!("keys: {keys}"),
        format!("users: {}", auth.users.users().len()),
        format!("roles: {}", auth.users.roles().len()),
        format!("auth: {}", if auth.is_enabled { "enabled" } else { "disabled" }),
    ];
    lines.extend(header.omitted.iter().map(|omitted| format!("omitted: {omitted}")));
    if *omitted_tokens > 0 {
        lines.push(format!("omitted tokens: {omitted_tokens}"));
    }
    lines.join("\n") + "\n"
}
