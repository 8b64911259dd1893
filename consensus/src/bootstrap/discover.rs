//! Finds the other new nodes, until they agree on a cluster or one of them already belongs to one.
//! [`crate::bootstrap::formation`] says why there is never more than one new cluster.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use vaultdb_kv::{Backoff, Versions};

use crate::bootstrap::error::BootError;
use crate::bootstrap::formation::{ask, proposer, Formation};
use crate::bootstrap::options::{BootOptions, FormOptions};
use crate::bootstrap::staged_restore::restore;
use crate::identity::{Identity, Newcomer, Plan};
use crate::transport::etcd_peer::{is_etcd, NO_MIXING};
use crate::transport::hello::{FormAnswer, FormCall};
use crate::transport::link::Link;

/// A pause separates two rounds over all peers. A peer that starts ends it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(500));
/// Shortest wait between two rounds, so that two peers do not wake each other without end.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(5);

pub(super) enum Discovered {
    /// A cluster that this node has to join.
    Existing,
    /// A new cluster with this node as a founder. Its proposer has to tell the others.
    New { plan: Plan, is_proposer: bool },
    /// This node has restored a backup, and its data directory has another identity.
    Restored,
}

/// Until this returns, the node answers the others on its Raft port.
pub(super) async fn discover(
    options: &BootOptions,
    form: &FormOptions,
    identity: &Identity,
    link: &Link,
) -> Result<Discovered, BootError> {
    let failed = |e: std::io::Error| BootError::Failed(format!("the Raft port: {e}"));
    let formation = Formation::new(Newcomer {
        name: identity.name.clone(),
        instance: identity.instance.clone(),
        addr: options.addr.clone(),
        versions: options.node.store.versions,
        restores: form.restorer.is_some(),
        restore_rank: form.restorer.as_ref().map_or(0, |restorer| restorer.rank()),
    });
    let serve = formation.clone().serve(link.clone(), options.raft_port().map_err(failed)?);
    let mut search = Search { options, form, formation: &formation, link, raft_addrs: HashMap::new() };
    let discovering = async {
        match (search.run().await, &form.restorer, &options.node.data_dir) {
            // Meanwhile this node goes on answering, so that the others can say what they wait for.
            (Discovered::New { is_proposer: true, .. }, Some(restorer), Some(dir)) => {
                restore(restorer.clone(), dir.clone(), options.cluster_secrets.clone())
                    .await
                    .map(|()| Discovered::Restored)
            }
            (discovered, ..) => Ok(discovered),
        }
    };
    // Consensus uses the port next: the server ends with this future.
    tokio::select! {
        discovered = discovering => discovered,
        served = serve => Err(failed(served.err().unwrap_or_else(|| std::io::ErrorKind::Other.into()))),
    }
}

struct Search<'a> {
    options: &'a BootOptions,
    form: &'a FormOptions,
    formation: &'a Formation,
    link: &'a Link,
    /// Raft addresses by HTTP address, for peers that answered last time.
    raft_addrs: HashMap<String, String>,
}

/// One for each peer, with its HTTP address.
type Answers<'a> = Vec<(&'a String, Result<FormAnswer, String>)>;

impl<'a> Search<'a> {
    async fn run(&mut self) -> Discovered {
        let mut backoff = BACKOFF;
        let mut last_reason = String::new();
        loop {
            let answers = self.ask_peers().await;
            if let Some(plan) = self.formation.begun() {
                return Discovered::New { plan, is_proposer: false };
            }
            if let Some(existing) = self.existing_cluster(&answers) {
                return existing;
            }
            let reason = match self.found_all(&answers) {
                Ok(all) => match proposer(&all).filter(|node| *node != self.formation.me()) {
                    Some(other) if other.restores => format!("\"{}\" restores it", other.name),
                    Some(other) => format!("\"{}\" proposes it", other.name),
                    None => match self.propose(&all).await {
                        Ok(plan) => return Discovered::New { plan, is_proposer: true },
                        Err(reason) => reason,
                    },
                },
                Err(reason) => reason,
            };
            log::info!("waiting to form a cluster: {reason} (retrying)");
            if reason != last_reason {
                last_reason = reason;
                backoff.reset();
            }
            tokio::time::sleep(ROUND_INTERVAL_MIN).await;
            // Either way it is time for the next round.
            drop(timeout(backoff.next_pause(), self.formation.called()).await);
        }
    }

    /// Asks each peer on its Raft port, the address of which comes from its HTTP port.
    async fn ask_peers(&mut self) -> Answers<'a> {
        let this = &*self;
        let calls = this.form.peers.iter().map(|peer| async move {
            let raft = match this.raft_addrs.get(peer) {
                Some(raft) => raft.clone(),
                None => match this.options.raft_address_of(peer).await {
                    Ok(raft) => raft,
                    Err(reason) => return (peer, None, Err(reason)),
                },
            };
            let look = FormCall::Look { instance: this.formation.me().instance.clone() };
            let mut answer = ask(this.link, &raft, look).await;
            if answer.is_err() && !this.options.addr.has_http_port() && is_etcd(this.link, &raft).await {
                answer = Err(format!("it is etcd: {NO_MIXING}"));
            }
            (peer, answer.is_ok().then_some(raft), answer)
        });
        let answers = join_all(calls).await;
        // A peer that does not answer may come back with another address.
        let reached = answers.iter().filter_map(|(peer, raft, _)| Some(((*peer).clone(), raft.clone()?)));
        self.raft_addrs = reached.collect();
        answers.into_iter().map(|(peer, _, answer)| (peer, answer)).collect()
    }

    /// The cluster that a peer belongs to, preferably one with a leader.
    fn existing_cluster(&self, answers: &Answers) -> Option<Discovered> {
        let clusters = answers.iter().filter_map(|(_, answer)| match answer {
            Ok(FormAnswer::Member { cluster, has_leader }) => Some((cluster, *has_leader)),
            _ => None,
        });
        let (cluster, has_leader) = clusters.max_by_key(|(_, has_leader)| *has_leader)?;
        // Without a leader nobody can let a founder join, and its vote may be the one that is missing.
        let is_founder = cluster.id_of(&self.formation.me().instance).is_some();
        Some(match is_founder && !has_leader {
            true => Discovered::New { plan: cluster.clone(), is_proposer: false },
            false => Discovered::Existing,
        })
    }

    /// All founders in the order of their names, or which ones are missing and why.
    fn found_all(&self, answers: &Answers) -> Result<Vec<Newcomer>, String> {
        let expect = self.form.expect;
        let mut all = vec![self.formation.me().clone()];
        let mut missing = Vec::new();
        for (peer, answer) in answers {
            match answer {
                Ok(FormAnswer::Newcomer(node)) => all.push(node.clone()),
                Ok(_) => missing.push(format!("{peer}: not a new node")),
                Err(reason) => missing.push(format!("{peer}: {reason}")),
            }
        }
        all.sort();
        all.dedup();
        let names_differ = all.windows(2).all(|two| two[0].name != two[1].name);
        let is_complete = all.len() == expect && names_differ;
        self.formation.see(if is_complete { all.clone() } else { Vec::new() });
        match all.len() {
            _ if !names_differ => Err("two peers have the same name".into()),
            _ if !have_common_version(&all) => Err("the peers' releases have no common version".into()),
            found if found > expect => Err(format!("found {found} nodes, but {expect} are expected")),
            found if found < expect => {
                Err(format!("found {found} of {expect} nodes: {}", missing.join("; ")))
            }
            _ => Ok(all),
        }
    }

    /// Begins a cluster of all nodes if each of the others holds the plan.
    async fn propose(&self, all: &[Newcomer]) -> Result<Plan, String> {
        let begun_elsewhere = || "another node has created a cluster".to_owned();
        let plan = self.formation.propose().ok_or_else(begun_elsewhere)?;
        let others = all.iter().filter(|node| *node != self.formation.me());
        let held = join_all(others.map(|node| async {
            match ask(self.link, &node.addr.raft, FormCall::Hold(plan.clone())).await {
                Ok(FormAnswer::Held) => Ok(()),
                Ok(_) => Err(format!("\"{}\" has not found all nodes", node.name)),
                Err(reason) => Err(format!("\"{}\": {reason}", node.name)),
            }
        }));
        held.await.into_iter().collect::<Result<(), String>>()?;
        self.formation.begin(&plan).then_some(plan).ok_or_else(begun_elsewhere)
    }
}

fn have_common_version(nodes: &[Newcomer]) -> bool {
    Versions::common(nodes.iter().map(|node| node.versions)).is_some()
}

/// Tells the others about a cluster that is durable here. One that is not reached finds out by itself.
pub(super) fn tell_founders(link: &Link, plan: &Plan, instance: &str) {
    for founder in plan.founders.iter().filter(|founder| founder.instance != instance) {
        let (link, raft, plan) = (link.clone(), founder.addr.raft.clone(), plan.clone());
        tokio::spawn(async move {
            if let Err(reason) = ask(&link, &raft, FormCall::Begun(plan)).await {
                log::debug!("{raft} was not told about the new cluster: {reason}");
            }
        });
    }
}
