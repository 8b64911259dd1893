//! Runs the tasks of following for as long as the replicated state asks for them, and answers the questions of operators.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::fut::wrap_future;
use actix::{Actor, AsyncContext, Context, Handler, Message, SpawnHandle};
use futures::FutureExt;
use tokio::time::{sleep, timeout};
use vaultdb_kv::follow::{FollowState, Phase, Source};
use vaultdb_kv::{Backoff, Revision};

use super::audit::Audit;
use super::connection::{check_not_behind, Connection};
use super::failure::Failure;
use super::replication::replicate;
use super::session::Session;
use super::standby::Standby;
use super::verification::{inspect, verify, Scope, Verified};
use super::{credentials, stray_writes};
use crate::node_state::NodeState;
use crate::replica::Replica;
use crate::replication_dispatcher::write_batcher::WriteBatcher;
use crate::replication_dispatcher::ReplicationDispatcher;
use crate::runtime::component::ComponentId;
use crate::runtime::lifecycle::{impl_supervised, ExitNotice};
use crate::runtime::mailbox::Mailbox;
use crate::runtime::while_awaited::WhileAwaited;
use crate::source::interface::{Connector, SourceHead};
use crate::source::status::FollowError;
use crate::status::EventKind;

/// Polled, because a wake-up for each applied entry would slow down all clusters that do not follow.
const STATE_POLL: Duration = Duration::from_millis(100);
const REVISION_POLL: Duration = Duration::from_millis(200);
/// Reads wait during these pauses.
const REVISION_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Whether this cluster can follow the source, whose cluster id is not known yet.
#[derive(Message)]
#[rtype(result = "Result<SourceHead, FollowError>")]
pub(crate) struct InspectSource(pub Source);

/// Whether the source hands out its tokens, users and roles.
#[derive(Message)]
#[rtype(result = "Result<(), FollowError>")]
pub(crate) struct CheckCredentials(pub Source);

/// Takes their latest state.
#[derive(Message)]
#[rtype(result = "Result<(), FollowError>")]
pub(crate) struct TakeCredentials {
    pub source: Source,
    pub epoch: u64,
}

/// Whether this cluster has all that the source has. Updates the leases.
#[derive(Message)]
#[rtype(result = "Result<Verified, FollowError>")]
pub(crate) struct VerifyCopy {
    pub source: Source,
    pub epoch: u64,
    pub scope: Scope,
}

/// This node has promoted the cluster.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Promoted {
    pub source: Source,
    /// The last one of the source that the promotion knew of.
    pub source_revision: Revision,
    pub revision: Revision,
}

pub(crate) struct FollowActor {
    standby: Rc<Standby>,
    audit: Rc<Audit>,
    /// Of the source before the last promotion.
    watch: Option<SpawnHandle>,
    _exit_notice: ExitNotice,
}

impl FollowActor {
    /// Called on the actor's thread.
    pub fn new(
        state: Arc<NodeState>,
        replica: Arc<dyn Replica>,
        connector: Arc<dyn Connector>,
        dispatcher: Mailbox<ReplicationDispatcher>,
        exit_notice: ExitNotice,
    ) -> Self {
        let writes = WriteBatcher::start(dispatcher, state.clone());
        let standby = Rc::new(Standby { state, replica, connector, writes, arrivals: Default::default() });
        Self { standby, audit: Rc::default(), watch: None, _exit_notice: exit_notice }
    }
}

impl Actor for FollowActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        // In the context, so that a panic ends the actor and the supervisor restarts it.
        ctx.spawn(wrap_future(run(self.standby.clone(), self.audit.clone())));
    }
}

impl_supervised!(FollowActor);

impl Handler<InspectSource> for FollowActor {
    type Result = WhileAwaited<Result<SourceHead, FollowError>>;

    fn handle(&mut self, InspectSource(source): InspectSource, _: &mut Context<Self>) -> Self::Result {
        let standby = self.standby.clone();
        WhileAwaited(async move { inspect(&standby, &source).await }.boxed_local())
    }
}

impl Handler<CheckCredentials> for FollowActor {
    type Result = WhileAwaited<Result<(), FollowError>>;

    fn handle(&mut self, CheckCredentials(source): CheckCredentials, _: &mut Context<Self>) -> Self::Result {
        let standby = self.standby.clone();
        WhileAwaited(async move { Ok(credentials::check_readable(&standby, &source).await?) }.boxed_local())
    }
}

impl Handler<TakeCredentials> for FollowActor {
    type Result = WhileAwaited<Result<(), FollowError>>;

    fn handle(
        &mut self,
        TakeCredentials { source, epoch }: TakeCredentials,
        _: &mut Context<Self>,
    ) -> Self::Result {
        let standby = self.standby.clone();
        let taken =
            async move { Ok(credentials::take_latest(&Session::new(&standby, &source, epoch)).await?) };
        WhileAwaited(taken.boxed_local())
    }
}

impl Handler<VerifyCopy> for FollowActor {
    type Result = WhileAwaited<Result<Verified, FollowError>>;

    fn handle(
        &mut self,
        VerifyCopy { source, epoch, scope }: VerifyCopy,
        _: &mut Context<Self>,
    ) -> Self::Result {
        let standby = self.standby.clone();
        let audit = self.audit.clone();
        let verified = async move { verify(&Session::new(&standby, &source, epoch), &audit, scope).await };
        WhileAwaited(verified.boxed_local())
    }
}

impl Handler<Promoted> for FollowActor {
    type Result = ();

    fn handle(&mut self, Promoted { source, source_revision, revision }: Promoted, ctx: &mut Context<Self>) {
        let standby = self.standby.clone();
        let watch = async move { stray_writes::watch(&standby, &source, source_revision, revision).await };
        if let Some(earlier) = self.watch.replace(ctx.spawn(wrap_future(watch))) {
            ctx.cancel_future(earlier);
        }
    }
}

async fn run(standby: Rc<Standby>, audit: Rc<Audit>) {
    let mut phase = Phase::None;
    loop {
        let state = standby.replica.store().follow();
        tokio::select! {
            never = follow(&standby, &audit, &state) => match never {},
            () = report_phases(&standby, state.epoch, &mut phase) => {}
        }
    }
}

/// Returns when the epoch has ended.
async fn report_phases(standby: &Standby, epoch: u64, phase: &mut Phase) {
    let mut applied = standby.replica.subscribe_applied();
    loop {
        applied.mark_unchanged();
        let state = standby.replica.store().follow();
        if std::mem::replace(phase, state.phase()) != state.phase() {
            let detail = match &state.following {
                Some(following) => format!("{phase}, source {}", following.source),
                None => format!("{phase}, the cluster takes writes"),
            };
            standby.state.events.push(ComponentId::Follow, EventKind::PhaseChanged, detail);
        }
        if state.epoch != epoch {
            return;
        }
        sleep(STATE_POLL).await;
        // Only an entry changes the state, so an idle node sleeps on.
        applied.changed().await.ok();
    }
}

async fn follow(standby: &Standby, audit: &Audit, state: &FollowState) -> Infallible {
    let Some(following) = state.following.as_ref().filter(|following| following.pause.is_none()) else {
        pending().await
    };
    tokio::select! {
        never = poll_revision(standby, &following.source) => never,
        never = audit.run(Session::new(standby, &following.source, state.epoch)) => never,
        never = replicate_while_leading(standby, &following.source, state.epoch) => never,
    }
}

async fn replicate_while_leading(standby: &Standby, source: &Source, epoch: u64) -> Infallible {
    let mut leadership = standby.replica.subscribe_leadership();
    while let Ok(term) = leadership.wait_for(|now| now.is_local).await.map(|now| now.term) {
        let ended = leadership.wait_for(|now| !now.is_local || now.term != term).map(|ended| ended.is_ok());
        tokio::select! {
            never = replicate(Session::new(standby, source, epoch)) => match never {},
            never = credentials::keep_equal(Session::new(standby, source, epoch)) => match never {},
            true = ended => {}
        }
    }
    // The node stops.
    pending().await
}

/// Asks the source for its revision: regularly, and at once when a read waits. All reads share one request at a time.
///
/// The poll has a connection of its own, so that no response waits behind a page or a large revision.
async fn poll_revision(standby: &Standby, source: &Source) -> Infallible {
    let contact = &standby.state.source_contact;
    let mut connection = None;
    let turn = Cell::new(0);
    let mut backoff = REVISION_BACKOFF;
    contact.forget_problem();
    // After a stop, another source or an earlier state of this one may be followed.
    standby.arrivals.take();
    loop {
        let position = standby.replica.store().revision();
        let question = contact.begin_question();
        let head = ask_revision(standby, source, &mut connection, &turn).await;
        let head = head.and_then(|head| check_not_behind(&head, position).map(|()| head));
        let is_answered = head.is_ok();
        if let Ok(head) = &head {
            standby.arrivals.borrow_mut().note(head.revision, Instant::now());
        }
        contact.record(source, &question, position, head.map_err(|failure| failure.to_string()));
        if is_answered {
            backoff.reset();
            drop(timeout(REVISION_POLL, contact.wanted.notified()).await);
        } else {
            sleep(backoff.next_pause()).await;
        }
    }
}

/// Fails only if a new connection does not help.
async fn ask_revision(
    standby: &Standby,
    source: &Source,
    connection: &mut Option<Connection>,
    turn: &Cell<usize>,
) -> Result<SourceHead, Failure> {
    if let Some(open) = connection
        && let Ok(head) = open.head().await
    {
        return Ok(head);
    }
    *connection = None;
    Ok(connection.insert(standby.dial(source, turn).await?).first_head.clone())
}
