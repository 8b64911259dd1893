//! New nodes that are started together agree to form one cluster.
//!
//! Once the first by name has found all of them, it proposes a plan: the cluster's id and its voters. It begins the
//! cluster after every other node has answered that it holds this plan. A node holds one plan at a time, only one of
//! exactly the nodes that it has found itself, and may drop it at any time.
//!
//! If some nodes were told to restore a backup, the first of those with the highest rank proposes, and holds no other plan. Once its plan is begun, it
//! restores instead of founding that cluster, and the others join it.
//!
//! Invariant: at most one plan is ever begun. Assume that P and Q are. The proposer of P held P from before it asked
//! the others and ever after, so it can have held Q only before that. The same is true the other way round, and both
//! cannot have come first. Only a begun plan must survive a crash: it is in the node's identity.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::identity::{Newcomer, Plan};
use crate::transport::connection::greet;
use crate::transport::hello::{self, FormAnswer, FormCall, Greeting, HelloAnswer, Refusal};
use crate::transport::link::Link;
use crate::transport::places::Place;
use crate::transport::{server, Accept, Connection, Tcp, TcpAccept};

/// Timeout of a call, which is answered from memory.
const CALL_MS_MAX: u64 = 1_000;

/// Which of all nodes, in the order of their names, proposes the plan.
pub fn proposer(all: &[Newcomer]) -> Option<&Newcomer> {
    all.iter().min_by_key(|node| Reverse((node.restores, node.restore_rank)))
}

/// This node's part in forming a cluster. Shared with the task that answers the others.
pub struct Formation {
    me: Newcomer,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// All founders in the order of their names; empty until all are found.
    seen: Vec<Newcomer>,
    held: Option<Plan>,
    /// Once it is set, no other plan is held.
    begun: Option<Plan>,
}

impl Formation {
    pub fn new(me: Newcomer) -> Arc<Self> {
        Arc::new(Self { me, state: Mutex::default(), changed: Notify::new() })
    }

    pub fn me(&self) -> &Newcomer {
        &self.me
    }

    /// Returns when another node has called that this one does not know yet.
    pub async fn called(&self) {
        self.changed.notified().await;
    }

    /// Sets the founders that this node has found, in the order of their names.
    pub fn see(&self, all: Vec<Newcomer>) {
        self.state.lock().seen = all;
    }

    /// Makes a plan of the nodes that were found, and holds it. `None` when a plan is begun already.
    pub fn propose(&self) -> Option<Plan> {
        let mut state = self.state.lock();
        if state.begun.is_some() {
            return None;
        }
        let plan = Plan::new(&state.seen);
        state.held = Some(plan.clone());
        Some(plan)
    }

    /// Begins `plan`, which every other node holds. Fails if this node did not hold it all the time.
    pub fn begin(&self, plan: &Plan) -> bool {
        let mut state = self.state.lock();
        let begins = state.begun.is_none() && state.held.as_ref() == Some(plan);
        if begins {
            state.begun = Some(plan.clone());
        }
        begins
    }

    /// The plan that another node has begun with this one.
    pub fn begun(&self) -> Option<Plan> {
        self.state.lock().begun.clone()
    }

    fn answer(&self, call: FormCall) -> FormAnswer {
        let mut state = self.state.lock();
        match call {
            // A node that is not known yet has just started.
            FormCall::Look { instance } => {
                if state.seen.iter().all(|node| node.instance != instance) {
                    self.changed.notify_one();
                }
            }
            FormCall::Hold(plan) => {
                // Release 0.4.0 knows of no restores, and proposes an empty cluster.
                let restores = self.me.restores && proposer(&state.seen) == Some(&self.me);
                if state.begun.is_none() && plan.is_of(&state.seen) && !restores {
                    state.held = Some(plan);
                    return FormAnswer::Held;
                }
                self.changed.notify_one();
            }
            FormCall::Begun(plan) => {
                if state.begun.is_none() && plan.id_of(&self.me.instance).is_some() {
                    state.begun = Some(plan);
                    self.changed.notify_one();
                }
            }
            FormCall::Join(_) | FormCall::ConfirmLeader => {}
        }
        FormAnswer::Newcomer(self.me.clone())
    }

    /// Answers calls on the Raft port until the future is dropped. Later connections wait for consensus.
    pub async fn serve(self: Arc<Self>, link: Link, mut listener: TcpAccept) -> io::Result<()> {
        listener.start()?;
        let serve = |place, stream| {
            let (formation, link) = (self.clone(), link.clone());
            let limit = Duration::from_millis(CALL_MS_MAX);
            async move { timeout(limit, formation.serve_connection(&link, place, stream)).await? }
        };
        server::accept(Box::new(listener), serve).await;
        Ok(())
    }

    async fn serve_connection(&self, link: &Link, place: Place, stream: Connection) -> io::Result<()> {
        let (greeting, _reader, mut writer) = server::receive_greeting(link, place, stream).await?;
        let answer = match greeting {
            Greeting::Form(call) => HelloAnswer::Form(self.answer(call)),
            Greeting::Hello(_) => {
                let reason = "this node belongs to no cluster yet".into();
                HelloAnswer::Refused(Refusal { reason, ..Refusal::default() })
            }
        };
        hello::send(&mut writer, &answer).await
    }
}

/// Of the node that answers, only that it belongs to the same cluster secret is known: it may be new or a member.
pub async fn ask(link: &Link, raft_addr: &str, call: FormCall) -> Result<FormAnswer, String> {
    ask_within(Duration::from_millis(CALL_MS_MAX), link, raft_addr, call).await
}

pub async fn ask_within(
    limit: Duration,
    link: &Link,
    raft_addr: &str,
    call: FormCall,
) -> Result<FormAnswer, String> {
    let dialler = Tcp::default();
    let greeted = greet(&dialler, link, raft_addr, Greeting::Form(call));
    match timeout(limit, greeted).await {
        Ok(Ok((HelloAnswer::Form(answer), ..))) => Ok(answer),
        Ok(Ok((other, ..))) => Err(format!("unexpected answer {other:?}")),
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("no answer within {} ms", limit.as_millis())),
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{MemberAddr, Versions};

    use super::*;

    fn node(name: &str, instance: &str) -> Newcomer {
        let at = |port| format!("{name}:{port}");
        let addr = MemberAddr { raft: at(1), http: at(2) };
        let versions = Versions { oldest: 1, newest: 2 };
        Newcomer {
            name: name.into(),
            instance: instance.into(),
            addr,
            versions,
            restores: false,
            restore_rank: 0,
        }
    }

    fn three() -> (Vec<Newcomer>, Vec<Arc<Formation>>) {
        let nodes = vec![node("a", "1"), node("b", "2"), node("c", "3")];
        let formations: Vec<_> = nodes.iter().cloned().map(Formation::new).collect();
        formations.iter().for_each(|formation| formation.see(nodes.clone()));
        (nodes, formations)
    }

    /// Of two proposers at most one begins, in every order of their questions to each other and a third.
    #[test]
    fn two_plans_are_never_both_begun() {
        // Who asks whom: the two proposers are 0 and 1, each asks the other and node 2, then begins.
        type Step = (usize, Option<usize>);
        const STEPS: [[Step; 4]; 2] = [
            [(0, None), (0, Some(1)), (0, Some(2)), (0, None)],
            [(1, None), (1, Some(0)), (1, Some(2)), (1, None)],
        ];
        let mut begun_in = 0;
        // Each bit says whose step is next.
        for order in 0_u32..256 {
            if order.count_ones() != 4 {
                continue;
            }
            let (_, formations) = three();
            let mut at = [0, 0];
            let mut plans: [Option<Plan>; 2] = [None, None];
            let mut all_held = [true, true];
            let mut begun = 0;
            for bit in 0..8 {
                let who = usize::from(order & (1 << bit) != 0);
                let (proposer, asked) = STEPS[who][at[who]];
                match (at[who], asked, &plans[who]) {
                    (0, _, _) => plans[who] = formations[proposer].propose(),
                    (_, Some(asked), Some(plan)) => {
                        let answer = formations[asked].answer(FormCall::Hold(plan.clone()));
                        all_held[who] &= answer == FormAnswer::Held;
                    }
                    (_, None, Some(plan)) => {
                        begun += usize::from(all_held[who] && formations[proposer].begin(plan));
                    }
                    (_, _, None) => {}
                }
                at[who] += 1;
            }
            assert!(begun <= 1, "order {order:08b}");
            begun_in += begun;
        }
        assert!(begun_in > 0, "some order lets one of them begin");
    }

    #[test]
    fn the_first_node_that_restores_proposes_and_holds_no_other_plan() {
        let (mut nodes, _) = three();
        assert_eq!(proposer(&nodes), Some(&nodes[0]));
        (nodes[1].restores, nodes[2].restores) = (true, true);
        assert_eq!(proposer(&nodes), Some(&nodes[1]));
        let holds = |node: &Newcomer| {
            let formation = Formation::new(node.clone());
            formation.see(nodes.clone());
            formation.answer(FormCall::Hold(Plan::new(&nodes))) == FormAnswer::Held
        };
        assert_eq!(nodes.iter().map(holds).collect::<Vec<_>>(), [true, false, true]);
        let newest = Newcomer { restore_rank: 1, ..nodes[2].clone() };
        assert_eq!(proposer(&[&nodes[..2], std::slice::from_ref(&newest)].concat()), Some(&newest));
    }

    /// A node holds no plan of other nodes than it sees, among them one whose disk was wiped meanwhile.
    #[test]
    fn a_plan_of_other_nodes_is_not_held() {
        let (nodes, formations) = three();
        let plan = Plan::new(&nodes);
        assert_eq!(formations[1].answer(FormCall::Hold(plan.clone())), FormAnswer::Held);
        let mut wiped = nodes.clone();
        wiped[0].instance = "4".into();
        for other in [&wiped[..], &nodes[..2]] {
            let refused = formations[2].answer(FormCall::Hold(Plan::new(other)));
            assert_eq!(refused, FormAnswer::Newcomer(nodes[2].clone()));
        }
        assert!(formations[1].begin(&plan));
        let late = formations[1].answer(FormCall::Hold(Plan::new(&nodes)));
        assert_eq!(late, FormAnswer::Newcomer(nodes[1].clone()), "it has begun another");
    }
}
