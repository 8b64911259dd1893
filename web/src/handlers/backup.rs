//! `GET /v1/snapshot` streams a backup of one revision.

use actix_web::http::header::{HeaderMap, HeaderValue, CONTENT_DISPOSITION};
use vaultdb_actors::{Backup, Padding};
use vaultdb_kv::backup::{Protection, FORMAT_HEADER};
use vaultdb_kv::Need;

use crate::problem::{Code, Problem};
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
    let wants_credentials = wants_credentials(call.http.headers())?;
    let deadline = call.deadline(worker, &params);
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let begun = Backup::begin(&worker.node, freshness, deadline).await;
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

fn wants_credentials(headers: &HeaderMap) -> Result<bool, Problem> {
    let Some(value) = headers.get(FORMAT_HEADER) else { return Ok(true) };
    match value.to_str().ok().and_then(|text| text.parse::<u8>().ok()) {
        Some(2) => Ok(false),
        Some(3..) => Ok(true),
        _ => Err(Problem::new(
            Code::InvalidParameter,
            "Vault-Backup-Format must be 3, or 2 for a backup without tokens, users and roles: omit it for a complete backup",
        )),
    }
}
