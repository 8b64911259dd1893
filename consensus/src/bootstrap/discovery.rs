//! Asks peers what they have. Each is asked on its Raft port, where the cluster secret or a certificate proves who answers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::facts::{Answer, Cluster, Directory, Facts, Peer};
use super::options::{BootOptions, STATUS_TIMEOUT};
use crate::options::NodeMode;
use crate::transport::callers::Callers;
use crate::transport::connection::greet;
use crate::transport::etcd_peer::is_etcd;
use crate::transport::hello::{FormAnswer, FormCall, Greeting, HelloAnswer, JoinRefusal};
use crate::transport::link::Link;
use crate::transport::Tcp;

/// For a call that is answered from memory.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The member asks the voters, and waits until it has applied their commits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// The peers that are asked besides the given ones.
const FOUND_PEERS_MAX: usize = 64;

pub(super) struct Discovery<'a> {
    pub options: &'a BootOptions,
    pub link: &'a Link,
    /// The peers that the settings or the directory name.
    pub given: &'a [String],
    pub callers: &'a Callers,
}

impl Discovery<'_> {
    /// Asks the given peers, the callers, and the voters in all foreign data that `facts` know of.
    pub async fn ask_all(&self, facts: &Facts) -> Vec<Peer> {
        let foreign = facts.newcomers(|_| true).into_iter().filter_map(|node| node.foreign);
        let voters = foreign.flat_map(|data| data.members).filter(|member| !member.is_learner);
        let mut found: BTreeSet<String> = voters.map(|voter| voter.address).collect();
        found.extend(self.callers.recent());
        found.retain(|address| *address != facts.me.addr.raft && !self.given.contains(address));

        // A running member must not count as a caller, or two of them would ask each other for ever.
        let is_running = matches!(facts.directory, Directory::Founded { .. });
        let addr = (!is_running).then(|| facts.me.addr.raft.clone());
        let look = FormCall::Look { instance: facts.me.instance.clone(), addr };
        let given = self.given.iter().map(|address| self.ask_given(address, &look));
        let found = found.iter().take(FOUND_PEERS_MAX).map(|address| self.ask_found(address, &look));
        let (given, mut found) = futures::join!(join_all(given), join_all(found));
        // A given peer that has called is known by two addresses.
        found.retain(|caller| !given.iter().any(|peer| peer.address == caller.address));
        [given, found].concat()
    }

    async fn ask_given(&self, address: &str, look: &FormCall) -> Peer {
        let answer = match self.options.node.mode {
            NodeMode::Etcd => self.ask_at(address, look).await,
            NodeMode::Native => match self.options.client(STATUS_TIMEOUT, None).status(address).await {
                Ok(status) => self.ask_at(&status.node.raddr, look).await,
                Err(error) => Answer::Silent(error.kind.to_string()),
            },
        };
        Peer { address: address.to_owned(), is_given: true, answer }
    }

    async fn ask_found(&self, raft_addr: &str, look: &FormCall) -> Peer {
        let answer = self.ask_at(raft_addr, look).await;
        let own_addr = match &answer {
            Answer::Member(Cluster { roster: Some(roster), .. }) => Some(&roster.own_addr),
            Answer::Newcomer(node) => Some(&node.addr),
            _ => None,
        };
        let address = match (own_addr, self.options.node.mode) {
            (Some(own_addr), NodeMode::Native) => &own_addr.http,
            _ => raft_addr,
        };
        Peer { address: address.to_owned(), is_given: false, answer }
    }

    async fn ask_at(&self, raft_addr: &str, look: &FormCall) -> Answer {
        let mut answer = ask(CALL_TIMEOUT, self.link, raft_addr, look.clone()).await;
        // A member may still know the name of a leader that has lost its majority.
        if let Ok(FormAnswer::Member { has_leader: has_leader @ true, .. }) = &mut answer {
            *has_leader = false;
            answer = ask(CONFIRM_TIMEOUT, self.link, raft_addr, FormCall::ConfirmLeader).await.or(answer);
        }
        match answer {
            Ok(FormAnswer::Newcomer(node)) => Answer::Newcomer(node),
            Ok(FormAnswer::Member { roster: None, .. }) => Answer::Silent("it lists no members".into()),
            Ok(FormAnswer::Member { cluster, has_leader, roster }) => {
                Answer::Member(Cluster { plan: cluster, has_leader, roster })
            }
            Ok(FormAnswer::NotJoined(JoinRefusal::Temporary(reason))) => Answer::Silent(reason),
            Ok(other) => Answer::Silent(format!("unexpected response {other:?}")),
            Err(reason) => match self.options.node.mode {
                NodeMode::Etcd if is_etcd(self.link, raft_addr).await => Answer::Etcd,
                NodeMode::Etcd => Answer::Silent(reason),
                NodeMode::Native => Answer::Silent(format!("its Raft port {raft_addr}: {reason}")),
            },
        }
    }
}

/// Of the node that answers, only that it has the same cluster secret or authority is known: it may be new or a member.
pub(super) async fn ask(
    limit: Duration,
    link: &Link,
    raft_addr: &str,
    call: FormCall,
) -> Result<FormAnswer, String> {
    let dialler = Tcp::default();
    let greeted = greet(&dialler, link, raft_addr, Greeting::Form(call));
    match timeout(limit, greeted).await {
        Ok(Ok((HelloAnswer::Form(answer), ..))) => Ok(answer),
        Ok(Ok((other, ..))) => Err(format!("unexpected response {other:?}")),
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("no response within {} ms", limit.as_millis())),
    }
}
