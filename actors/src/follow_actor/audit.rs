//! Compares all keys with the source in the background, so that a promotion need not (ADR 42). Each stretch of keys is compared at
//! a revision that both sides have, and the later events keep it equal.
//!
//! Invariant: a result holds only while its connection answers without an error. No connection survives a restore of the source.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, Notify};
use tokio::time::{sleep, timeout};
use vaultdb_kv::follow::{FollowStep, Phase};
use vaultdb_kv::{Backoff, DutyCycle, Key, KeyBounds, ReadError, Refusal, Revision};

use super::comparison::{Comparison, Revisions};
use super::connection::{check_not_behind, Connection};
use super::failure::{quoted, Failure};
use super::session::Session;
use super::standby::STEP_TIMEOUT;
use crate::source::status::FollowError;

/// Before each attempt. The first pause lets a new standby catch up.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// A node pauses this many times as long as it has read, for each member. So all together read for less than a quarter of the time.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 4, pause_max: Duration::MAX };
/// Finds an event that the source's watch has left out.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);
/// A proxy may keep the connection open during a restore of the source, but it cannot answer meanwhile.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(100);

type Waiter = oneshot::Sender<Result<(), FollowError>>;

#[derive(Default)]
pub(super) struct Audit {
    /// The promotions, each with its epoch.
    waiting: RefCell<Vec<(u64, Waiter)>>,
    wanted: Notify,
}

impl Audit {
    /// Returns once all keys are compared, which goes on without pauses meanwhile. Never returns if the epoch ends.
    pub async fn finish(&self, epoch: u64) -> Result<(), FollowError> {
        let (waiter, answer) = oneshot::channel();
        self.forget_departed();
        self.waiting.borrow_mut().push((epoch, waiter));
        self.wanted.notify_waiters();
        answer.await.map_err(|_| ReadError::Unavailable)?
    }

    /// Runs on every node, because any of them may be asked to promote.
    pub async fn run(&self, session: Session<'_>) -> Infallible {
        let (standby, turn) = (session.standby, Default::default());
        let mut auditor = Auditor { audit: self, session: &session, backoff: BACKOFF };
        loop {
            standby.state.source_contact.set_compared(None);
            while standby.replica.store().follow().phase() != Phase::Following {
                sleep(POLL).await;
            }
            let pause = auditor.backoff.next_pause();
            auditor.pause(pause).await;
            let was_wanted = auditor.is_wanted();
            let Err(failure) = match standby.dial(session.source, &turn).await {
                Ok(connection) => auditor.attempt(&connection).await,
                Err(failure) => Err(failure),
            };
            log::debug!("the comparison with the source is interrupted: {failure} (retrying)");
            // A promotion that came later gets a new connection first.
            if was_wanted {
                auditor.answer(&Err(failure.into()));
            }
        }
    }

    fn forget_departed(&self) {
        self.waiting.borrow_mut().retain(|(_, waiter)| !waiter.is_closed());
    }
}

struct Auditor<'a> {
    audit: &'a Audit,
    session: &'a Session<'a>,
    backoff: Backoff,
}

impl Auditor<'_> {
    /// Halts following if the source differs: its later events would be applied to other keys than its own.
    async fn attempt(&mut self, connection: &Connection) -> Result<Infallible, Failure> {
        let Err(failure) = self.keep_compared(connection).await;
        if let Failure::Incompatible(reason) = &failure {
            self.session.propose(FollowStep::halt(reason)).await?;
        }
        Err(failure)
    }

    async fn keep_compared(&mut self, connection: &Connection) -> Result<Infallible, Failure> {
        let standby = self.session.standby;
        let copied_at = standby.replica.store().follow().copied_at;
        self.compare_all(connection).await?;
        self.backoff.reset();
        standby.state.source_contact.set_compared(Some(self.session.epoch));
        let repeat = async {
            loop {
                sleep(REPEAT_INTERVAL).await;
                self.compare_all(connection).await?;
            }
        };
        tokio::select! {
            failure = self.answer_promotions(connection, copied_at) => failure,
            failure = repeat => failure,
        }
    }

    /// Called once all keys were compared, with the revision of the copy that they came from.
    async fn answer_promotions(
        &self,
        connection: &Connection,
        copied_at: Revision,
    ) -> Result<Infallible, Failure> {
        loop {
            let is_wanted = self.is_wanted();
            let revision = self.head(connection).await?;
            if is_wanted && !self.has_same_count(connection, revision).await? {
                // This finds the key.
                self.compare_all(connection).await?;
            }
            if self.session.standby.replica.store().follow().copied_at != copied_at {
                return Err(Failure::Behind("this cluster has taken a new copy meanwhile: try again".into()));
            }
            if is_wanted {
                self.answer(&Ok(()));
            }
            self.pause(HEARTBEAT_INTERVAL).await;
        }
    }

    /// After a compaction on either side, the remaining keys are compared at a newer revision.
    async fn compare_all(&self, connection: &Connection) -> Result<(), Failure> {
        let mut last_key = None;
        loop {
            match self.compare_after(connection, &mut last_key).await {
                Err(Failure::Gap(_) | Failure::Read(ReadError::Refused(Refusal::Compacted { .. }))) => {
                    sleep(POLL).await
                }
                compared => return compared,
            }
        }
    }

    async fn compare_after(
        &self,
        connection: &Connection,
        last_key: &mut Option<Key>,
    ) -> Result<(), Failure> {
        let revision = self.head(connection).await?;
        let mut comparison = self.begin(connection, revision, last_key.as_ref()).await?;
        let members = self.session.standby.replica.status().members.len() as u32;
        let mut began = Instant::now();
        while let Some(stretch) = comparison.next().await? {
            if let Some(change) = stretch.changes.first() {
                let key = quoted(change.key.as_bytes());
                return Err(Failure::restored(&format!(
                    "at revision {revision} its key {key} differs from the copy"
                )));
            }
            *last_key = stretch.last_key;
            self.pause(DUTY_CYCLE.pause_after(began.elapsed()) * members).await;
            began = Instant::now();
        }
        Ok(())
    }

    async fn has_same_count(&self, connection: &Connection, revision: Revision) -> Result<bool, Failure> {
        let theirs = self.begin(connection, revision, None).await?.source_keys;
        let count = self.session.standby.read(move |history| history.count(&KeyBounds::default(), revision));
        Ok(count.await? == theirs)
    }

    async fn begin<'c>(
        &'c self,
        connection: &'c Connection,
        revision: Revision,
        last_key: Option<&Key>,
    ) -> Result<Comparison<'c>, Failure> {
        let (standby, revisions) = (self.session.standby, Revisions { local: revision, source: revision });
        standby.catch_up(revision).await?;
        Comparison::begin(standby, connection, revisions, last_key, STEP_TIMEOUT).await
    }

    /// Patient, because a failure discards all that was compared.
    async fn head(&self, connection: &Connection) -> Result<Revision, Failure> {
        let position = self.session.standby.replica.store().revision();
        let head = connection.head_within(STEP_TIMEOUT).await?;
        check_not_behind(&head, position).map(|()| head.revision)
    }

    /// Ends at once while a promotion waits.
    async fn pause(&self, time: Duration) {
        if !self.is_wanted() {
            drop(timeout(time, self.audit.wanted.notified()).await);
        }
    }

    fn is_wanted(&self) -> bool {
        self.audit.forget_departed();
        self.audit.waiting.borrow().iter().any(|(epoch, _)| *epoch == self.session.epoch)
    }

    fn answer(&self, result: &Result<(), FollowError>) {
        for (epoch, waiter) in self.audit.waiting.take() {
            match epoch == self.session.epoch {
                true => drop(waiter.send(result.clone())),
                false => self.audit.waiting.borrow_mut().push((epoch, waiter)),
            }
        }
    }
}
