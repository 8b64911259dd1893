//! Finds the line of the archive that this cluster may continue (ADR 41).
//!
//! Invariant: a node never writes to a line in which it has seen a revision that is not its own.

use super::evidence::Verdict;
use super::target::{Setback, Target};
use super::tip::Tip;
use crate::line::{cluster_of, folder_of, lines_among};

/// Each one costs two listings. An older line is not taken up again.
const SEARCHED_LINES_MAX: usize = 8;

/// The folder and its tip. The folder is a new one if no line is this cluster's.
pub(super) async fn find(target: &Target) -> Result<(String, Option<Tip>), Setback> {
    let cluster_id = cluster_of(&target.cluster_id);
    let lines = lines_among(&target.archive.cluster_folders().await?, cluster_id);
    let last = lines.last().copied().unwrap_or(0);
    let mut found = Vec::new();
    for &line in lines.iter().rev().take(SEARCHED_LINES_MAX) {
        let candidate = Target { cluster_id: folder_of(cluster_id, line), ..target.clone() };
        match Tip::find(&candidate, None).await? {
            (_, Verdict::Foreign) => {}
            // After an outage, the last line goes on behind a gap. An earlier one was left for a reason.
            (_, Verdict::Unknown) if line < last => {}
            (tip, verdict) => found.push((verdict, line, tip)),
        }
    }
    let best = found
        .into_iter()
        .max_by_key(|(verdict, line, tip)| (*verdict, tip.map(|tip| tip.last.revision), *line));
    let (line, tip) = best.map_or((last + 1, None), |(_, line, tip)| (line, tip));
    Ok((folder_of(cluster_id, line), tip))
}
