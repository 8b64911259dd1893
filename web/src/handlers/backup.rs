//! `GET /v1/snapshot`: a backup of one revision.

use actix_web::http::header::{HeaderValue, CONTENT_DISPOSITION};
use vaultdb_actors::{Backup, Padding};

use crate::problem::Problem;
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Worker};

pub(crate) async fn backup(worker: &Worker, call: Call<'_>, head_only: bool) -> Result<Reply, Problem> {
    let params = call.params()?;
    // A backup must be possible while clients hold all other places.
    let _permit = match params.min_revision {
        None => worker.shared.edge.admission.admit_administration()?,
        Some(_) => worker.admit_read(&params)?,
    };
    call.check_can_stream()?;
    let deadline = call.deadline(&params, worker.shared.options.request_timeout);
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let begun = Backup::begin(&worker.node, freshness, deadline).await;
    let backup = begun.map_err(|error| Problem::from(error).of_read(freshness.consistency))?;
    let revision = backup.header.revision;
    let content = if head_only {
        Content::Omitted
    } else {
        let blocks = backup.stream(&worker.node, deadline - call.started, Padding::None);
        Content::stream_blocks(
            blocks.map_err(|overload| Problem::from(overload).of_read(freshness.consistency))?,
        )
    };
    let disposition = format!("attachment; filename=\"vaultdb-{revision}.backup\"");
    let disposition = HeaderValue::try_from(disposition).expect("digits are valid");
    let reply = Reply::new(Media::Raw, content).at(revision).of_read(freshness.consistency);
    Ok(reply.with_header(CONTENT_DISPOSITION, disposition))
}
