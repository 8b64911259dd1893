//! `GET /v1/snapshot` streams a backup of one revision, in a format that the client can read.

use actix_web::http::header::{
    HeaderMap, HeaderValue, ACCEPT, AUTHORIZATION, CONTENT_DISPOSITION, USER_AGENT,
};
use vaultdb_actors::{Backup, Padding};
use vaultdb_kv::backup::{BackupFormat, Protection, FORMAT_HEADER};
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
    let asked = asked_format(call.http.headers())?;
    let deadline = call.deadline(worker, &params);
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let begun = Backup::begin(&worker.node, freshness, deadline).await;
    let backup = begun.map_err(|error| Problem::from(error).of_read(freshness.consistency))?;
    let revision = backup.header.revision;
    let content = if call.is_head() {
        Content::Omitted
    } else {
        let format = asked.unwrap_or_else(|| implied_format(call.http.headers(), backup.has_leases));
        // With the hash of an admin's password, an operator could guess it.
        let protection = if call.caller.may(&Need::Admin) { Protection::Open } else { Protection::Sealed };
        let blocks = backup.with_credentials(protection).stream(
            &worker.node,
            format,
            deadline - call.started,
            Padding::None,
        );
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

fn asked_format(headers: &HeaderMap) -> Result<Option<BackupFormat>, Problem> {
    let Some(value) = headers.get(FORMAT_HEADER) else { return Ok(None) };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    let detail = "Vault-Backup-Format must be the number of a format, such as 3";
    number
        .map(|number| Some(BackupFormat::up_to(number)))
        .ok_or_else(|| Problem::new(Code::InvalidParameter, detail))
}

/// Infers the format for a client that asks for none, as those of older releases do. This never returns a format after 2.
fn implied_format(headers: &HeaderMap, has_leases: bool) -> BackupFormat {
    match headers.get(USER_AGENT).map_or(&[][..], HeaderValue::as_bytes) {
        // Tokens came with format 2.
        _ if headers.contains_key(AUTHORIZATION) => BackupFormat::V2,
        b"vaultdb" => BackupFormat::V0,
        // Release 0.3.0 reports this version, too, but sends no `Accept`.
        b"vaultdb/0.2.0" if headers.contains_key(ACCEPT) => BackupFormat::V1,
        agent if agent.starts_with(b"vaultdb/") || has_leases => BackupFormat::V2,
        _ => BackupFormat::V1,
    }
}
