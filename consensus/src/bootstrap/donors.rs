//! Chooses the member from which a node copies its state: the first one that offers a snapshot.
//!
//! A large state and a hung disk look the same, so a request may stay open for a long time. The search therefore spans several rounds of
//! the start, and each round can bring donors that have started meanwhile. The requests make progress only during [`DonorSearch::advance`].

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{timeout, Instant};
use vaultdb_storage::{LogId, SnapshotMeta};

use super::error::BootError;
use super::facts::Donor;
use super::options::BootOptions;
use crate::identity::Identity;
use crate::snapshot::fetch::ask_for_offer;
use crate::snapshot::send::lost;
use crate::transport::connection::{CallError, PeerConnection};

/// A donor gets at least this long to make an offer before the next one is asked, too.
const HEAD_START: Duration = Duration::from_secs(2);
/// A donor that has failed is asked again after this long, if the search still waits for another. Each request makes it read its state.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Offer {
    pub donor: String,
    /// The offer lasts for as long as this connection does.
    pub connection: PeerConnection,
    pub meta: SnapshotMeta,
}

pub(super) enum Progress {
    Offered(Offer),
    /// The search continues in the next round.
    Pending,
    /// Every donor has failed. A new search may succeed.
    Failed(CallError),
}

#[derive(Default)]
pub(super) struct DonorSearch {
    /// The member in whose name the open requests were made.
    member: Option<Identity>,
    requests: FuturesUnordered<BoxFuture<'static, (Donor, Result<Offer, CallError>)>>,
    schedule: Schedule,
}

impl DonorSearch {
    /// Asks the next donor if one is due, and waits briefly for a response of any. `is_enough` judges the last entry of a snapshot.
    pub async fn advance(
        &mut self,
        options: &BootOptions,
        me: &Identity,
        donors: &[Donor],
        is_enough: impl Fn(Option<LogId>) -> bool,
    ) -> Result<Progress, BootError> {
        // An offer from one cluster must not become the state of a member of another.
        if self.member.as_ref() != Some(me) {
            self.end();
            self.member = Some(me.clone());
        }
        if let Some(donor) = self.schedule.take_next(donors, Instant::now()) {
            log::info!("asking {} for its state", donor.name);
            let connection = options.connect(me, (donor.id, &donor.address))?;
            self.requests.push(Box::pin(request_offer(donor, connection)));
        }
        if let Ok(Some((donor, response))) = timeout(HEAD_START, self.requests.next()).await {
            match response {
                Ok(offer) if is_enough(offer.meta.applied.log_id) => {
                    self.end();
                    return Ok(Progress::Offered(offer));
                }
                Ok(_) => log::warn!("the state of {} ends before this node's log begins", donor.name),
                Err(error) => log::warn!("{} does not offer its state: {error}", donor.name),
            }
            self.schedule.record_failure(donor, Instant::now());
        }
        if !self.schedule.have_all_failed(donors) {
            return Ok(Progress::Pending);
        }
        self.end();
        Ok(Progress::Failed(lost("no member has offered a usable one")))
    }

    pub fn is_open(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Closes the connections of the open requests, so that their donors release the snapshots.
    fn end(&mut self) {
        *self = Self::default();
    }
}

async fn request_offer(donor: Donor, connection: PeerConnection) -> (Donor, Result<Offer, CallError>) {
    let meta = ask_for_offer(&connection).await;
    let offer = meta.map(|meta| Offer { donor: donor.name.clone(), connection, meta });
    (donor, offer)
}

/// Decides which donor is asked next, and when the search has failed.
#[derive(Default)]
struct Schedule {
    /// The donors with an open request.
    awaited: Vec<Donor>,
    /// When each donor has last failed. The entry stays while the donor is asked again.
    failures: Vec<(Donor, Instant)>,
}

impl Schedule {
    /// Donors that were never asked come first, and then those whose pause is over.
    fn take_next(&mut self, donors: &[Donor], now: Instant) -> Option<Donor> {
        let idle = || donors.iter().filter(|donor| !self.awaited.contains(donor));
        let is_new = |donor: &&Donor| self.failed_at(donor).is_none();
        let is_rested = |donor: &&Donor| self.failed_at(donor).is_some_and(|at| now >= at + RETRY_PAUSE);
        let next = idle().find(is_new).or_else(|| idle().find(is_rested))?.clone();
        self.awaited.push(next.clone());
        Some(next)
    }

    fn record_failure(&mut self, donor: Donor, at: Instant) {
        self.awaited.retain(|awaited| *awaited != donor);
        self.failures.retain(|(failed, _)| *failed != donor);
        self.failures.push((donor, at));
    }

    /// Only the first request to a donor keeps the search open. Otherwise two donors that fail slowly could take turns for ever.
    fn have_all_failed(&self, donors: &[Donor]) -> bool {
        // A donor that is awaited may be missing from this round's list.
        donors.iter().chain(&self.awaited).all(|donor| self.failed_at(donor).is_some())
    }

    fn failed_at(&self, donor: &Donor) -> Option<Instant> {
        self.failures.iter().find(|(failed, _)| failed == donor).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn donors() -> [Donor; 3] {
        [1, 2, 3].map(|id| Donor { id, name: format!("node{id}"), address: format!("node{id}:1") })
    }

    #[test]
    fn a_donor_that_appears_later_is_asked_beside_one_that_hangs() {
        let donors = donors();
        let now = Instant::now();
        let mut schedule = Schedule::default();
        assert_eq!(schedule.take_next(&donors[..1], now).as_ref(), Some(&donors[0]));
        assert_eq!(schedule.take_next(&donors[..1], now), None);
        assert_eq!(schedule.take_next(&donors, now).as_ref(), Some(&donors[1]));
    }

    #[test]
    fn a_donor_that_has_failed_is_asked_again_after_a_pause_and_after_new_ones() {
        let donors = donors();
        let now = Instant::now();
        let mut schedule = Schedule::default();
        schedule.take_next(&donors, now);
        let failed = schedule.take_next(&donors, now).expect("the second donor");
        schedule.record_failure(failed, now);
        assert!(
            !schedule.have_all_failed(&donors[1..2]),
            "the first request is open, even if its donor is not seen"
        );
        assert_eq!(schedule.take_next(&donors[..2], now), None);
        assert_eq!(schedule.take_next(&donors, now + RETRY_PAUSE).as_ref(), Some(&donors[2]));
        assert_eq!(schedule.take_next(&donors, now + RETRY_PAUSE).as_ref(), Some(&donors[1]));
    }

    #[test]
    fn the_search_fails_once_each_donor_has_failed_even_if_one_is_asked_again() {
        let donors = &donors()[..2];
        let now = Instant::now();
        let mut schedule = Schedule::default();
        let first = schedule.take_next(donors, now).expect("the first donor");
        let second = schedule.take_next(donors, now).expect("the second donor");
        schedule.record_failure(first, now);
        assert!(schedule.take_next(donors, now + RETRY_PAUSE).is_some());
        assert!(!schedule.have_all_failed(donors));
        schedule.record_failure(second, now + RETRY_PAUSE);
        assert!(schedule.have_all_failed(donors));
    }
}
