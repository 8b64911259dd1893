//! The outgoing connections of this node. Each peer has one for entries and one for everything else, so that heartbeats,
//! votes and reads never wait behind data.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;
use vaultdb_kv::NodeId;
use vaultdb_storage::StateMachine;

use super::connection::{greet, PeerConnection, Route, DIAL_MS_MAX};
use super::faults::PeerFaults;
use super::hello::{Greeting, Hello, HelloAnswer};
use super::link::Link;
use super::peer_table::PeerTable;
use super::tcp::Dial;
use crate::identity::Member;

/// What a connection is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Traffic {
    /// Log entries and forwarded writes.
    Entries,
    Control,
}

impl Traffic {
    /// A shared connection is closed if an answer is due and the peer sends nothing for this long.
    fn silence_max(self) -> Duration {
        Duration::from_secs(match self {
            // A write may have to wait for several fsyncs of a slow disk.
            Traffic::Entries => 10,
            Traffic::Control => 5,
        })
    }
}

pub struct ConnectionPool {
    me: Member,
    pub peers: Arc<PeerTable>,
    pub faults: Arc<PeerFaults>,
    pub store: Arc<StateMachine>,
    dialler: Arc<dyn Dial>,
    pub link: Link,
    /// Connections live on the consensus runtime, whichever thread opens them.
    runtime: Handle,
    /// With the address in the membership for which each was opened.
    shared: Mutex<HashMap<(NodeId, Traffic), (String, PeerConnection)>>,
}

impl ConnectionPool {
    pub fn new(
        me: &Member,
        store: Arc<StateMachine>,
        dialler: Arc<dyn Dial>,
        link: Link,
        faults: PeerFaults,
        runtime: Handle,
    ) -> Self {
        Self {
            me: me.clone(),
            peers: Arc::default(),
            faults: Arc::new(faults),
            store,
            dialler,
            link,
            runtime,
            shared: Mutex::default(),
        }
    }

    /// The shared connection to a peer. From any thread.
    pub fn get(&self, to: NodeId, addr: &str, traffic: Traffic) -> PeerConnection {
        let mut shared = self.shared.lock();
        match shared.get(&(to, traffic)) {
            Some((known, connection)) if known == addr => connection.clone(),
            _ => {
                let connection = self.open(to, addr, traffic.silence_max());
                shared.insert((to, traffic), (addr.to_owned(), connection.clone()));
                connection
            }
        }
    }

    /// A connection for a single user.
    pub fn open(&self, to: NodeId, addr: &str, silence_max: Duration) -> PeerConnection {
        let route = Route {
            hello: self.hello(to),
            store: self.store.clone(),
            addr: addr.to_owned(),
            link: self.link.clone(),
            peers: self.peers.clone(),
            silence_max,
            faults: self.faults.clone(),
        };
        PeerConnection::open(&self.runtime, self.dialler.clone(), route)
    }

    /// Which cluster the node at an address belongs to; `None` when no member of a cluster answers there in time.
    pub async fn cluster_at(&self, addr: &str) -> Option<String> {
        // No node has the id 0, so a node of this cluster refuses.
        let hello = Greeting::Hello(self.hello(0));
        let greeted = greet(&*self.dialler, &self.link, addr, hello);
        match timeout(Duration::from_millis(DIAL_MS_MAX), greeted).await.ok()?.ok()?.0 {
            HelloAnswer::Refused(refusal) => refusal.cluster_id,
            HelloAnswer::Welcome { .. } | HelloAnswer::Form(_) => None,
        }
    }

    fn hello(&self, to: NodeId) -> Hello {
        Hello::new(&self.me, to, self.store.versions(), self.store.applied().version)
    }

    /// Closes the connections to all other nodes.
    pub fn retain(&self, is_wanted: impl Fn(NodeId) -> bool) {
        self.shared.lock().retain(|(id, _), _| is_wanted(*id));
    }
}
