//! Asks for the revision at a time, as an undo does. A wrong clock must not spoil the times after it was set right.

use std::time::Duration;

use tokio::time::sleep;
use vaultdb_actors::{read_history, transact, TxnOptions};
use vaultdb_kv::transaction::Operation;
use vaultdb_kv::{unix_ms, Consistency, Key, Revision, Value, CLOCK_SKEW_MS_MAX};

use super::session::Session;
use crate::events::{fail, record};
use crate::machine;
use crate::random::Random;

/// Changes that are this close to a time may be on either side of it.
const MARGIN: Duration = Duration::from_millis(CLOCK_SKEW_MS_MAX + 50);
const MARGIN_NS: u64 = MARGIN.as_nanos() as u64;

/// Writes, and later asks for a time after that write.
///
/// `is_calm`: the cluster has had no fault for a while, so it must not refuse the time.
pub async fn look_up(session: &Session, is_calm: bool, random: &mut Random) {
    let right_since = || session.cluster.wall_clocks.borrow().right_since_ns();
    let since = right_since();
    if !write(session, random).await {
        return;
    }
    let acknowledged = session.seen();
    sleep(MARGIN).await;
    let at_ns = machine::now_ns();
    sleep(MARGIN * random.below(3) as u32).await;
    let at_ms = machine::unix_ms_at(at_ns);
    let work = async move |worker, deadline| {
        let fresh = Consistency::Linearizable.into();
        read_history(&worker, fresh, deadline, move |history| history.revision_at(at_ms, unix_ms())).await
    };
    let Some(Ok(found)) = session.call(session.any_node(random), work).await else { return };
    record(&format!("the revision at {} ms is {found:?}", at_ns / 1_000_000));
    if since.is_none() || right_since() != since {
        return;
    }
    match found {
        Ok(revision) => check_revision(session, at_ns, revision, acknowledged),
        // An outage can look like a jump of the clock.
        Err(_) if !is_calm => session.count("refused times"),
        Err(reason) => fail(&format!("a time after all faults is refused: {reason:?}")),
    }
}

/// `acknowledged` was answered well before the time.
fn check_revision(session: &Session, at_ns: u64, revision: Revision, acknowledged: Revision) {
    let ledger = session.ledger();
    if let Some((missed, _)) = ledger.changes(revision + 1..=acknowledged).next() {
        fail(&format!("the revision at a time is too old: {revision}, but {missed} was before it"));
    }
    let is_later = |appended_ns| appended_ns > at_ns + MARGIN_NS;
    if let Some((later, _)) =
        ledger.changes(acknowledged..=revision).find(|(_, change)| is_later(change.appended_ns))
    {
        fail(&format!("the revision at a time is too new: {revision}, but {later} was after it"));
    }
    session.count("resolved times");
}

async fn write(session: &Session, random: &mut Random) -> bool {
    let (set, oldest) = (Operation::set(Key::new("time").expect("short"), Value::new()), session.seen());
    let work =
        async move |worker, deadline| transact(&worker, set.into(), TxnOptions::default(), deadline).await;
    let Some(Ok(done)) = session.call(session.any_node(random), work).await else { return false };
    session.answered("writes before a time", done.revision, oldest);
    true
}
