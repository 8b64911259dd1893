//! The leader hands over to a voter of higher rank: one with a higher priority or, if it is a tiebreaker, any other.
//!
//! Invariant: this only ever moves leadership up, to a voter that has agreed (`fitness`), and yields to every other hand-over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use vaultdb_kv::{failpoint, NodeId};

use super::preference::Preference;
use super::transfer::{hand_over, is_held, is_in_contact, preferred_voters, recent_hand_over};
use crate::context::Context;
use crate::raft::type_config::log_id;
use crate::site::Rank;
use crate::transport::message::{Offer, Request, Response};

/// Election timeouts for an answer, which includes the voter's own round trip to a majority.
const ANSWER_TIMEOUTS_MAX: u64 = 2;
/// Election timeouts that the successor gets.
const HANDOVER_TIMEOUTS_MAX: u32 = 5;

pub struct Priorities {
    context: Arc<Context>,
    preference: Preference,
    /// The term and the commit index at the previous check. A voter that has applied as much by now keeps up.
    checked: Option<(u64, u64)>,
    /// The last objection of each voter in this term, so that it is logged once.
    objections: BTreeMap<NodeId, String>,
}

impl Priorities {
    /// `delay`: how long a voter must have been fit to lead.
    pub fn new(context: Arc<Context>, delay: Duration) -> Self {
        let preference =
            Preference::new(context.sites.own_rank(), delay, context.timing.election_timeout_max());
        Self { context, preference, checked: None, objections: BTreeMap::new() }
    }

    /// Runs for as long as consensus does.
    pub async fn run(mut self) {
        let context = self.context.clone();
        let mut leadership = context.leadership.subscribe();
        let mut last_leader = None;
        loop {
            let leader = leadership.borrow_and_update().leader.as_ref().map(|leader| leader.id);
            if let Some((from, to)) = last_leader.zip(leader) {
                self.preference.note_move(context.sites.rank(from), context.sites.rank(to), Instant::now());
            }
            last_leader = leader.or(last_leader);
            if let Some(successor) = self.find_successor().await {
                self.move_to(successor).await;
            }
            tokio::select! {
                biased;
                _ = leadership.changed() => {}
                () = context.tick(context.timing.vote_pause()) => {}
            }
        }
    }

    async fn find_successor(&mut self) -> Option<NodeId> {
        let before = std::mem::replace(&mut self.checked, position(&self.context));
        let Some((term, committed)) = before.filter(|(term, _)| may_move(&self.context, *term)) else {
            self.preference.forget_voters();
            self.objections.clear();
            return None;
        };
        let fit = self.ask_voters(Offer { rank: self.context.sites.own_rank(), committed }).await;
        // Another hand-over may have begun meanwhile.
        self.preference.choose(&fit, Instant::now()).filter(|_| may_move(&self.context, term))
    }

    /// The voters of higher rank that accept the offer.
    async fn ask_voters(&mut self, offer: Offer) -> Vec<(NodeId, Rank)> {
        let context = &*self.context;
        let limit_ms = context.timing.election_timeout_ms_max * ANSWER_TIMEOUTS_MAX;
        let ask = |id| async move { (id, context.call_peer(id, Request::CanLead(offer), limit_ms).await) };
        let voters = preferred_voters(context).into_iter().filter(|id| is_in_contact(context, *id));
        let mut fit = Vec::new();
        for (id, answer) in join_all(voters.map(ask)).await {
            match answer {
                Some(Response::Done) => fit.push((id, context.sites.rank(id))),
                Some(Response::Refused(objection)) if self.objections.get(&id) != Some(&objection) => {
                    log::info!("{} is preferred as the leader, but {objection}", name(context, id));
                    self.objections.insert(id, objection);
                }
                _ => {}
            }
        }
        fit
    }

    async fn move_to(&mut self, successor: NodeId) {
        let context = &*self.context;
        log::info!("{} is preferred as the leader: transferring leadership", name(context, successor));
        let deadline = Instant::now() + context.timing.election_timeout_max() * HANDOVER_TIMEOUTS_MAX;
        if let Err(e) = hand_over(context, successor, deadline).await {
            log::warn!("cannot transfer leadership: {e}");
            self.preference.note_setback(Instant::now());
        }
    }
}

/// The term and the index of the last committed entry. A new leader knows what is committed once that is an entry of its own term.
fn position(context: &Context) -> Option<(u64, u64)> {
    let committed = context.raft.metrics().borrow_watched().local_committed.as_ref().map(log_id)?;
    Some((committed.term, committed.index))
}

/// Whether this node leads in this term, and nothing speaks against handing over.
fn may_move(context: &Context, term: u64) -> bool {
    let leadership = context.leadership();
    let is_stubborn =
        failpoint::is_on("tiebreaker-keeps-leading") && context.sites.own_rank() == Rank::Tiebreaker;
    leadership.is_local
        && leadership.term == term
        && recent_hand_over(context) != Some(term)
        && !is_held(context, term)
        && !is_stubborn
}

fn name(context: &Context, id: NodeId) -> String {
    context.membership().get_node(&id).map(|node| node.name.clone()).unwrap_or_default()
}
