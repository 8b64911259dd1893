//! `GET /v1/snapshot` streams a backup of one revision.

use actix_web::http::header::{HeaderMap, HeaderValue, CONTENT_DISPOSITION};
use vaultdb_actors::{Backup, Padding};
use vaultdb_kv::backup::{BackupFormat, Protection, FORMAT_HEADER};
use vaultdb_kv::Need;

use crate::problem::{Code, Problem};
use crate::request::query::find_flag;
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Worker};

/// The size of the pieces that are sent. They are large, because each costs a system call here and wakes the client.
const PIECE_BYTES: usize = 256 << 10;

pub(crate) async fn backup(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let params = call.params()?;
    // A backup must be possible while clients hold all ordinary permits.
    let _permit = match params.min_revision {
        None => worker.shared.edge.admission.admit_administration()?,
        Some(_) => worker.admit_read(&params)?,
    };
    call.check_can_stream()?;
    let format = wanted_format(call.http.headers())?;
    let wants_credentials = format > BackupFormat::V2;
    let format = if find_flag(call.http.uri().query(), "authors")? { BackupFormat::V4 } else { format };
    let deadline = call.deadline(worker, &params);
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let begun = Backup::begin_in(format, &worker.node, freshness, deadline).await;
    let backup = begun.map_err(|error| Problem::from(error).of_read(freshness.consistency))?;
    let revision = backup.header.revision;
    let content = if call.is_head() {
        Content::Omitted
    } else {
        let backup = if wants_credentials { backup } else { backup.without_credentials() };
        // With the hash of an admin's password, an operator could guess it.
        let protection = if call.caller.may(&Need::Admin) { Protection::Open } else { Protection::Sealed };
        let blocks =
            backup.with_credentials(protection).stream(&worker.node, deadline - call.started, Padding::None);
        Content::stream_blocks(
            blocks.map_err(|overload| Problem::from(overload).of_read(freshness.consistency))?,
            PIECE_BYTES,
        )
    };
    let disposition = format!("attachment; filename=\"vaultdb-{revision}.backup\"");
    let disposition = HeaderValue::try_from(disposition).expect("digits are valid");
    let reply = Reply::new(Media::Raw, content).at(revision).of_read(freshness.consistency).closing();
    Ok(reply.with_header(CONTENT_DISPOSITION, disposition))
}

fn wanted_format(headers: &HeaderMap) -> Result<BackupFormat, Problem> {
    let Some(value) = headers.get(FORMAT_HEADER) else { return Ok(BackupFormat::NEWEST) };
    match value.to_str().ok().and_then(|text| text.parse::<u8>().ok()) {
        Some(2) => Ok(BackupFormat::V2),
        Some(3) => Ok(BackupFormat::V3),
        Some(4..) => Ok(BackupFormat::NEWEST),
        _ => Err(Problem::new(
            Code::InvalidParameter,
            "Vault-Backup-Format must be 3 or 4, or 2 for a backup without tokens, users and roles: omit it for a complete backup",
        )),
    }
}
