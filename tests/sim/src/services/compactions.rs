//! Compacts the history, often up to the newest revision, so that watches and reads of the past lose what they need.

use vaultdb_actors::clean_history;

use super::session::Session;
use crate::events::record;
use crate::random::Random;

const PAUSE_MS_MAX: u64 = 4_000;
const KEPT_REVISIONS: [u64; 4] = [0, 1, 10, 50];

pub async fn compact(session: &Session, random: &mut Random) {
    session.pause(random, PAUSE_MS_MAX).await;
    let (oldest, is_cleaned) = (session.seen(), random.one_in(2));
    let revision = oldest.saturating_sub(*random.pick(&KEPT_REVISIONS));
    let work = async move |worker, deadline| {
        let current = vaultdb_actors::compact(&worker, revision, deadline).await.ok()?;
        if is_cleaned {
            // Otherwise the node does so later.
            drop(clean_history(&worker, revision, deadline).await);
        }
        Some(current)
    };
    if let Some(current) = session.call(session.any_node(random), work).await.flatten() {
        record(&format!("the history is compacted at revision {revision}"));
        session.answered("compactions", current, oldest);
    }
}
