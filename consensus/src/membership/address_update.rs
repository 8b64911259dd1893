//! Has a node's new address written into the membership, and notices when the node may no longer take part.
//!
//! The change needs a leader. Until there is one, members that have moved find each other by gossip: see `peer_status`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_kv::etcd_member::EtcdMember;
use vaultdb_kv::MemberAddr;

use super::change::change_member;
use super::registration::MembershipChanges;
use super::removal_check::{check_copy, check_removal};
use crate::api::{JoinRequest, MemberOrder};
use crate::context::Context;
use crate::options::NodeMode;

const CHECK_INTERVAL_MS: u64 = 250;
/// A node without contact to a leader searches its peers after this time, in milliseconds.
const SEARCH_AFTER_MS: u64 = 1_000;
const MOVE_MS_MAX: u64 = 2_000;

pub struct AddressUpdate {
    context: Arc<Context>,
    changes: Arc<MembershipChanges>,
    started: Instant,
}

impl AddressUpdate {
    pub fn new(changes: Arc<MembershipChanges>) -> Self {
        Self { context: changes.context.clone(), changes, started: Instant::now() }
    }

    /// Returns once this node may no longer take part in the cluster.
    pub async fn run(self: Arc<Self>) {
        // Either of the two may wait for peers that are down.
        tokio::select! {
            biased;
            () = self.wait_for_dismissal() => {}
            () = self.keep_addresses() => {}
        }
    }

    async fn wait_for_dismissal(&self) {
        let (context, mut asked) = (&*self.context, None);
        loop {
            let membership = context.membership();
            let dismissal = match check_copy(context, &self.changes.standing, self.leaderless()).await {
                None => check_removal(context, &membership, self.leaderless(), &mut asked).await,
                found => found,
            };
            if let Some(dismissal) = dismissal {
                log::error!("{}", dismissal.reason);
                context.dismissed.send_replace(Some(dismissal));
                return;
            }
            context.tick(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        }
    }

    async fn keep_addresses(&self) {
        let context = &*self.context;
        loop {
            let membership = context.membership();
            let known = membership.get_node(&context.me.id);
            if !self.is_searching() && known.is_some_and(|known| known.addr != self.wanted_addr()) {
                self.update_membership().await;
            }
            context.tick(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        }
    }

    /// In etcd's place, the flag of a node gives only its first address. Later ones come from `MemberUpdate`.
    fn wanted_addr(&self) -> MemberAddr {
        let (me, settings) = (&self.context.me, self.context.store.settings());
        let listed = settings.etcd_member(&me.name).filter(|_| self.context.mode == NodeMode::Etcd);
        let raft = listed.and_then(EtcdMember::peer_address).unwrap_or_else(|| me.addr.raft.clone());
        MemberAddr { raft, http: me.addr.http.clone() }
    }

    /// Time since this node last heard from a leader or, if it never did, since the start. A leader counts the time without a majority.
    fn leaderless(&self) -> Duration {
        match self.context.is_leader() {
            // Its successor may not know where it is, and so cannot depose it.
            true => *self.context.leaderless.borrow(),
            false => self.changes.read_index.leader_heard_ago().unwrap_or_else(|| self.started.elapsed()),
        }
    }

    pub fn is_searching(&self) -> bool {
        self.leaderless() >= Duration::from_millis(SEARCH_AFTER_MS)
    }

    async fn update_membership(&self) {
        let (me, addr) = (&self.context.me, self.wanted_addr());
        let member = JoinRequest {
            name: me.name.clone(),
            addr: addr.clone(),
            instance: Some(me.instance.clone()),
            stays_learner: false,
            versions: None,
        };
        let order = MemberOrder::Move { id: me.id, member };
        let deadline = Instant::now() + Duration::from_millis(MOVE_MS_MAX);
        if let Err(e) = change_member(&self.changes, order, deadline).await {
            log::info!("cannot register the new address {}: {e} (retrying)", addr.raft);
        }
    }
}
