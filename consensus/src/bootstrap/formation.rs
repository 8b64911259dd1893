//! The Raft port of a node without a cluster, on which new nodes agree to form one (ADR 10).
//!
//! One node proposes a plan: the cluster's id and its voters. It begins the cluster after every other voter has accepted the plan.
//!
//! Invariant: at most one plan of the same nodes is ever begun. Assume that P and Q are. The proposer of P accepts nothing from its
//! proposal on, so it has accepted Q before. The same is true the other way round, and both cannot have come first. Only a begun
//! plan must survive a crash: it is in the node's identity, or in the state that the node has restored.

use std::io;
use std::sync::{Arc, Weak};

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::discovery::{ask, CALL_TIMEOUT};
use super::holder::{Holder, HOLDER_ID};
use crate::identity::{Newcomer, Plan};
use crate::tasks::spawn;
use crate::transport::callers::Callers;
use crate::transport::hello::{self, FormAnswer, FormCall, Greeting, HelloAnswer, Refusal};
use crate::transport::link::Link;
use crate::transport::places::Place;
use crate::transport::{server, Connection, TcpAccept};

/// This node's part in forming a cluster. Shared with the tasks that answer the others.
pub(super) struct ClusterBootstrap {
    me: Newcomer,
    pub link: Link,
    pub callers: Callers,
    /// The holder is gone once the node changes its directory.
    holder: Weak<Holder>,
    /// The node is a member that only lacks a state.
    is_repairing: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The voters of a plan that this node would accept now.
    acceptable: Option<Vec<Newcomer>>,
    /// Once it is set, no other plan is accepted.
    begun: Option<Plan>,
}

impl ClusterBootstrap {
    pub fn new(me: Newcomer, link: Link, holder: Weak<Holder>, is_repairing: bool) -> Arc<Self> {
        Arc::new(Self {
            me,
            link,
            callers: Callers::default(),
            holder,
            is_repairing,
            state: Mutex::default(),
        })
    }

    pub fn set_acceptable(&self, voters: Option<Vec<Newcomer>>) {
        self.state.lock().acceptable = voters;
    }

    /// The plan of an empty cluster that another node has begun with this one.
    pub fn begun(&self) -> Option<Plan> {
        self.state.lock().begun.clone()
    }

    /// Returns a plan that all other voters have accepted.
    pub async fn propose(&self, voters: &[Newcomer]) -> Result<Plan, String> {
        assert!(self.state.lock().acceptable.is_none(), "a proposer accepts no other plan");
        let plan = Plan::new(voters);
        let answers = join_all(voters.iter().filter(|node| **node != self.me).map(|node| async {
            match ask(CALL_TIMEOUT, &self.link, &node.addr.raft, FormCall::Hold(plan.clone())).await {
                Ok(FormAnswer::Held) => Ok(()),
                Ok(_) => Err(format!("\"{}\" does not accept the plan yet", node.name)),
                Err(reason) => Err(format!("\"{}\": {reason}", node.name)),
            }
        }));
        answers.await.into_iter().collect::<Result<(), String>>()?;
        Ok(plan)
    }

    /// Tells the others about an empty cluster that is durable here. One that is not reached finds out by itself.
    pub fn tell_founders(&self, plan: &Plan) {
        for founder in plan.founders.iter().filter(|founder| founder.instance != self.me.instance) {
            let link = self.link.clone();
            let raft = founder.addr.raft.clone();
            let plan = plan.clone();
            spawn(async move {
                if let Err(reason) = ask(CALL_TIMEOUT, &link, &raft, FormCall::Begun(plan)).await {
                    log::debug!("{raft} was not told about the new cluster: {reason}");
                }
            });
        }
    }

    fn answer(&self, call: FormCall) -> FormAnswer {
        let mut state = self.state.lock();
        match call {
            FormCall::Look { addr, .. } => self.callers.record(addr.as_deref()),
            FormCall::Hold(plan) => {
                if state.begun.is_none() && state.acceptable.as_ref().is_some_and(|voters| plan.is_of(voters))
                {
                    return FormAnswer::Held;
                }
                self.callers.news.notify_one();
            }
            FormCall::Begun(plan) => {
                if state.begun.is_none() && plan.id_of(&self.me.instance).is_some() {
                    state.begun = Some(plan);
                    self.callers.news.notify_one();
                }
            }
            FormCall::Join(_) | FormCall::ConfirmLeader => {}
        }
        FormAnswer::Newcomer(self.me.clone())
    }

    /// Answers calls on the Raft port for as long as the future is polled. Other connections wait, at last for consensus.
    pub async fn serve(self: Arc<Self>, listener: TcpAccept) {
        let serve = |place, stream| self.clone().serve_connection(place, stream);
        server::accept(Box::new(listener), serve).await;
    }

    async fn serve_connection(self: Arc<Self>, place: Place, stream: Connection) -> io::Result<()> {
        let link = self.holder.upgrade().map_or_else(|| self.link.clone(), |holder| holder.link.clone());
        let greeting = server::receive_greeting(&link, place, stream);
        let (greeting, reader, mut writer) = timeout(CALL_TIMEOUT, greeting).await??;
        let answer = match greeting {
            Greeting::Form(call) => HelloAnswer::Form(self.answer(call)),
            Greeting::Hello(hello) => {
                if let (HOLDER_ID, Some(holder)) = (hello.to, self.holder.upgrade()) {
                    return holder.serve(hello, reader, writer).await;
                }
                self.callers.record(hello.addr.as_deref());
                HelloAnswer::Refused(match self.is_repairing {
                    true => Refusal::during_repair(),
                    false => {
                        Refusal { reason: "this node belongs to no cluster yet".into(), ..Refusal::default() }
                    }
                })
            }
        };
        timeout(CALL_TIMEOUT, hello::send(&mut writer, &answer)).await?
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{MemberAddr, Versions};

    use super::*;

    fn node(name: &str, instance: &str) -> Newcomer {
        let addr = MemberAddr { raft: format!("{name}:1"), http: format!("{name}:2") };
        let versions = Versions::of_this_build();
        Newcomer {
            name: name.into(),
            instance: instance.into(),
            addr,
            versions,
            restores: false,
            foreign: None,
            holds_state_of: None,
        }
    }

    #[test]
    fn only_a_plan_of_the_expected_nodes_is_accepted_and_none_after_one_is_begun() {
        let nodes = [node("a", "1"), node("b", "2"), node("c", "3")];
        let formation = ClusterBootstrap::new(nodes[1].clone(), Link::Plain, Weak::new(), false);
        let accepts =
            |voters: &[Newcomer]| formation.answer(FormCall::Hold(Plan::new(voters))) == FormAnswer::Held;
        assert!(!accepts(&nodes));
        formation.set_acceptable(Some(nodes.to_vec()));
        assert!(accepts(&nodes));
        assert!(!accepts(&nodes[..2]));
        assert!(!accepts(&[node("a", "wiped"), node("b", "2"), node("c", "3")]));
        formation.answer(FormCall::Begun(Plan::new(&nodes)));
        assert!(!accepts(&nodes));
    }
}
