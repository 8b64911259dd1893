//! Repeats the decision of the start for a running member, on behalf of [`crate::split_brain`].
//!
//! Invariant: a node abandons its cluster only if, after it has stopped, neither its state nor its log has a write.

use std::sync::Arc;

use futures::future::{join_all, BoxFuture};
use vaultdb_storage::log::LogStore;

use super::decision::{decide, Step};
use super::discovery::{ask, Discovery, CALL_TIMEOUT};
use super::error::BootError;
use super::facts::Directory;
use super::options::BootOptions;
use crate::context::Context;
use crate::identity::Identity;
use crate::membership::newcomers::roster;
use crate::split_brain::watch::{Inquiry, Verdict};
use crate::split_brain::writes::has_writes;
use crate::transport::callers::Callers;
use crate::transport::hello::FormCall;
use crate::transport::link::Link;
use crate::{Consensus, LogPayload};

pub(super) struct CallerInquiry {
    pub context: Arc<Context>,
    pub log: Arc<dyn LogStore<LogPayload>>,
    pub options: BootOptions,
    pub link: Link,
}

impl Inquiry for CallerInquiry {
    fn ask<'a>(&'a self, callers: &'a Callers) -> BoxFuture<'a, Verdict> {
        let Self { context, log, options, link } = self;
        Box::pin(async move {
            let members = roster(context).members;
            // A node that has just joined does not know its cluster yet.
            if !members.iter().any(|member| member.id == context.me.id) {
                return Verdict::NoChange;
            }
            let cluster_id = context.me.cluster_id.clone();
            let directory =
                Directory::Founded { cluster_id, members, has_writes: has_writes(context, &**log) };
            let mut facts = options.facts(&context.me.instance, directory);
            facts.peers = Discovery { options, link, given: &[], callers }.ask_all(&facts).await;
            match decide(&facts) {
                Step::Withdraw { cluster_id } => Verdict::Withdraw { cluster_id },
                Step::StartOver => Verdict::StartOver,
                _ => Verdict::NoChange,
            }
        })
    }

    fn introduce<'a>(&'a self, callers: &'a Callers) -> BoxFuture<'a, ()> {
        let Self { context, link, .. } = self;
        Box::pin(async move {
            let membership = context.membership();
            for caller in callers.recent() {
                let look = FormCall::Look { instance: context.me.instance.clone(), addr: Some(caller) };
                let others = membership.nodes().filter(|(id, _)| **id != context.me.id);
                join_all(others.map(|(_, node)| ask(CALL_TIMEOUT, link, &node.addr.raft, look.clone())))
                    .await;
            }
        })
    }
}

/// Lets the next start remove the data of a node that has stopped to start over. If a write has come in between, they stay.
///
/// # Errors
/// If the identity cannot be written.
pub fn abandon_cluster(consensus: &Consensus) -> Result<(), BootError> {
    let running = &consensus.running;
    match &running.data_dir {
        Some(dir) if !has_writes(&running.context, &*running.log) => {
            Ok(Identity { has_abandoned_data: true, ..Identity::new(&running.context.me.name) }.save(dir)?)
        }
        _ => Ok(()),
    }
}
