//! Chooses the member from which a node copies its state: the first one that offers a snapshot.
//!
//! A large state and a hung disk look the same, so a request may stay open for a long time. It outlasts the rounds of the start, in which
//! the node finds the members that have started meanwhile.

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

/// A donor gets this long to make an offer before the next one is asked, too.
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
    asker: Option<Identity>,
    requests: FuturesUnordered<BoxFuture<'static, (Donor, Result<Offer, CallError>)>>,
    turns: Turns,
}

impl DonorSearch {
    /// Asks one more donor, and waits briefly for a response of any. `is_enough` judges the last entry of a snapshot.
    pub async fn advance(
        &mut self,
        options: &BootOptions,
        me: &Identity,
        donors: &[Donor],
        is_enough: impl Fn(Option<LogId>) -> bool,
    ) -> Result<Progress, BootError> {
        // An offer from one cluster must not become the state of a member of another.
        if self.asker.as_ref() != Some(me) {
            *self = Self { asker: Some(me.clone()), ..Self::default() };
        }
        if let Some(donor) = self.turns.take_next(donors, Instant::now()) {
            let connection = options.connect(me, (donor.id, &donor.address))?;
            self.requests.push(Box::pin(request_offer(donor, connection)));
        }
        if let Ok(Some((donor, response))) = timeout(HEAD_START, self.requests.next()).await {
            let reason = match response {
                Ok(offer) if is_enough(offer.meta.applied.log_id) => {
                    // The other donors release their snapshots when their connections close.
                    *self = Self::default();
                    return Ok(Progress::Offered(offer));
                }
                Ok(_) => format!("the state of {} ends before this node's log begins", donor.name),
                Err(error) => format!("{}: {error}", donor.name),
            };
            self.turns.record_failure(donor, reason, Instant::now());
        }
        if !self.turns.have_all_failed(donors) {
            return Ok(Progress::Pending);
        }
        let reasons: Vec<_> =
            std::mem::take(self).turns.failures.into_iter().map(|failure| failure.reason).collect();
        Ok(Progress::Failed(lost(reasons.join("; "))))
    }
}

async fn request_offer(donor: Donor, connection: PeerConnection) -> (Donor, Result<Offer, CallError>) {
    let meta = ask_for_offer(&connection).await;
    let offer = meta.map(|meta| Offer { donor: donor.name.clone(), connection, meta });
    (donor, offer)
}

/// Decides which donor is asked next, and when the search has failed.
#[derive(Default)]
struct Turns {
    /// The donors with an open request.
    asked: Vec<Donor>,
    /// The last failure of each donor.
    failures: Vec<Failure>,
}

struct Failure {
    donor: Donor,
    reason: String,
    at: Instant,
}

impl Turns {
    /// Donors that were never asked come first, in their order, and then the one whose failure is the oldest.
    fn take_next(&mut self, donors: &[Donor], now: Instant) -> Option<Donor> {
        let idle = donors.iter().filter(|donor| !self.asked.contains(donor));
        let next = idle.min_by_key(|donor| self.failed_at(donor))?;
        if self.failed_at(next).is_some_and(|at| now < at + RETRY_PAUSE) {
            return None;
        }
        self.asked.push(next.clone());
        Some(next.clone())
    }

    fn record_failure(&mut self, donor: Donor, reason: String, at: Instant) {
        self.asked.retain(|asked| *asked != donor);
        self.failures.retain(|failure| failure.donor != donor);
        self.failures.push(Failure { donor, reason, at });
    }

    /// A repeated request does not prolong the search. Otherwise two donors that fail slowly could take turns for ever.
    fn have_all_failed(&self, donors: &[Donor]) -> bool {
        donors.iter().chain(&self.asked).all(|donor| self.failed_at(donor).is_some())
    }

    fn failed_at(&self, donor: &Donor) -> Option<Instant> {
        self.failures.iter().find(|failure| failure.donor == *donor).map(|failure| failure.at)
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
        let mut turns = Turns::default();
        assert_eq!(turns.take_next(&donors[..1], now).as_ref(), Some(&donors[0]));
        assert_eq!(turns.take_next(&donors[..1], now), None);
        assert_eq!(turns.take_next(&donors, now).as_ref(), Some(&donors[1]));
    }

    #[test]
    fn a_donor_that_has_failed_is_asked_again_after_a_pause_and_after_new_ones() {
        let donors = donors();
        let now = Instant::now();
        let mut turns = Turns::default();
        turns.take_next(&donors, now);
        let failed = turns.take_next(&donors, now).expect("the second donor");
        turns.record_failure(failed, String::new(), now);
        assert!(
            !turns.have_all_failed(&donors[1..2]),
            "the first request is open, even if its donor is not seen"
        );
        assert_eq!(turns.take_next(&donors[..2], now), None);
        assert_eq!(turns.take_next(&donors, now + RETRY_PAUSE).as_ref(), Some(&donors[2]));
        assert_eq!(turns.take_next(&donors, now + RETRY_PAUSE).as_ref(), Some(&donors[1]));
    }

    #[test]
    fn the_search_fails_once_each_donor_has_failed_even_if_one_is_asked_again() {
        let donors = &donors()[..2];
        let now = Instant::now();
        let mut turns = Turns::default();
        let first = turns.take_next(donors, now).expect("the first donor");
        let second = turns.take_next(donors, now).expect("the second donor");
        turns.record_failure(first, String::new(), now);
        assert!(turns.take_next(donors, now + RETRY_PAUSE).is_some());
        assert!(!turns.have_all_failed(donors));
        turns.record_failure(second, String::new(), now + RETRY_PAUSE);
        assert!(turns.have_all_failed(donors));
    }
}
