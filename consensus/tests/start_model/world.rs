//! The state of three nodes and their clusters, and all that can happen next. Members admit whoever asks, unless they have withdrawn.

use crate::translation::Decider;

pub const NODES: [usize; 3] = [0, 1, 2];
/// The id of the cluster that exists at the beginning.
pub const OLD: u8 = 0;

/// For each node that is listed, the number of its instance.
pub type Instances = [Option<u8>; 3];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Disk {
    #[default]
    Empty,
    Joining,
    Damaged,
    Emptied,
    Member(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Entry {
    #[default]
    Alone,
    Join,
    Form,
    Restore,
}

/// Directories of etcd, which all have the same ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Data {
    Older,
    Newer,
    Snapshot,
    OtherSnapshot,
    /// It has gone on alone after `--force-new-cluster`.
    Split,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Node {
    pub disk: Disk,
    pub instance: u8,
    pub data: Option<Data>,
    pub entry: Entry,
    pub forces: bool,
    pub was_forced: bool,
    /// It has heard from a cluster with a leader that lists it.
    pub was_called: bool,
    pub accepts: Option<Instances>,
    /// With the voters that have not accepted yet.
    pub proposes: Option<(Instances, [bool; 3])>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Old,
    Founded,
    Formed,
    Restored { data: Option<Data>, is_for_three: bool },
}

impl Kind {
    pub fn contains(self, own: Data) -> bool {
        let Kind::Restored { data: Some(data), .. } = self else { return false };
        data == own || (data, own) == (Data::Newer, Data::Older)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub kind: Kind,
    pub voters: Instances,
    pub plan: Option<Instances>,
    pub has_grown: bool,
    pub has_writes: bool,
    pub has_withdrawn: bool,
}

impl Cluster {
    fn new(kind: Kind, voters: Instances) -> Self {
        let plan = matches!(kind, Kind::Formed | Kind::Restored { .. }).then_some(voters);
        Self { kind, voters, plan, has_grown: false, has_writes: false, has_withdrawn: false }
    }

    pub fn is_lone(&self) -> bool {
        self.kind == Kind::Founded && !self.has_grown
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Heard {
    Nothing,
    Newcomer { instance: u8, data: Option<Data>, restores: bool },
    Member { id: u8, voters: Instances, founders: Option<Instances>, has_leader: bool },
}

/// All that a node decides from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct View {
    pub is_etcd: bool,
    pub me: usize,
    pub node: Node,
    /// Whether it has writes, if it is a lone founder.
    pub lone: Option<bool>,
    pub heard: [Heard; 3],
}

#[derive(Debug, Clone, Copy)]
pub enum Action {
    None,
    Wait,
    Force,
    SetAside,
    Found,
    Propose(Instances),
    Accept(Instances),
    Begin(u8),
    Copy(u8),
    Join(u8),
    StartOver,
    Withdraw,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct World {
    pub is_etcd: bool,
    pub nodes: [Node; 3],
    /// The old one, and two places for each node.
    pub clusters: [Option<Cluster>; 7],
    /// A node, the peer that has answered it, and the answer.
    pub old_answer: Option<(u8, u8, Heard)>,
    pub has_lost_disk: bool,
    pub must_complete: bool,
}

fn others(me: usize) -> [usize; 2] {
    [(me + 1) % 3, (me + 2) % 3]
}

impl World {
    pub fn new(is_etcd: bool, mut nodes: [Node; 3], old_voters: usize) -> Self {
        for node in nodes.iter_mut().filter(|node| node.disk != Disk::Member(OLD)) {
            node.instance = 1;
        }
        let mut clusters = [None; 7];
        clusters[usize::from(OLD)] =
            Some(Cluster::new(Kind::Old, NODES.map(|node| (node < old_voters).then_some(0))));
        Self { is_etcd, nodes, clusters, old_answer: None, has_lost_disk: false, must_complete: false }
    }

    pub fn cluster(&self, id: u8) -> Cluster {
        self.clusters[usize::from(id)].unwrap()
    }

    fn cluster_mut(&mut self, id: u8) -> &mut Cluster {
        self.clusters[usize::from(id)].as_mut().unwrap()
    }

    pub fn holders(&self, id: u8) -> usize {
        self.nodes.iter().filter(|node| node.disk == Disk::Member(id)).count()
    }

    pub fn has_leader(&self, id: u8) -> bool {
        self.holders(id) > self.cluster(id).voters.iter().flatten().count() / 2
    }

    /// The cluster of a lone founder that still serves.
    fn lone_cluster(&self, node: usize) -> Option<u8> {
        let Disk::Member(id) = self.nodes[node].disk else { return None };
        (self.cluster(id).is_lone() && !self.cluster(id).has_withdrawn).then_some(id)
    }

    fn answer(&self, peer: usize) -> Heard {
        let Node { disk, instance, data, entry, .. } = self.nodes[peer];
        match disk {
            Disk::Member(id) if self.cluster(id).has_withdrawn => Heard::Nothing,
            Disk::Member(id) => {
                let Cluster { voters, plan, kind, .. } = self.cluster(id);
                let founders = plan.filter(|_| kind == Kind::Formed);
                Heard::Member { id, voters, founders, has_leader: self.has_leader(id) }
            }
            _ => Heard::Newcomer { instance, data, restores: entry == Entry::Restore },
        }
    }

    fn possible_answers(&self, me: usize, peer: usize) -> Vec<Heard> {
        match (self.old_answer, self.answer(peer)) {
            (Some((node, asked, old)), _) if (node, asked) == (me as u8, peer as u8) => vec![old],
            (_, led @ Heard::Member { id, voters, founders, has_leader: true }) => {
                vec![led, Heard::Member { id, voters, founders, has_leader: false }, Heard::Nothing]
            }
            (_, answer) => vec![answer, Heard::Nothing],
        }
    }

    pub fn successors(&self, decider: &mut Decider) -> Vec<World> {
        let mut all = Vec::new();
        for me in NODES {
            all.extend(self.after_events(me));
            let [first, second] = others(me);
            if self.nodes[me].proposes.is_some() {
                all.extend([first, second].map(|peer| self.after_asking_to_accept(me, peer)));
                continue;
            }
            for one in self.possible_answers(me, first) {
                for two in self.possible_answers(me, second) {
                    all.push(self.after_round(me, [one, two], decider));
                }
            }
        }
        all.dedup();
        all.retain(|next| next != self);
        all
    }

    /// A restart, an answer that is delayed, the first write of a client, or a lost disk.
    fn after_events(&self, me: usize) -> Vec<World> {
        let (node, mut restarted) = (self.nodes[me], *self);
        restarted.nodes[me] = Node { accepts: None, proposes: None, ..node };
        restarted.old_answer.take_if(|(asker, ..)| usize::from(*asker) == me);
        let mut all = vec![restarted];

        let asks = !matches!(node.disk, Disk::Member(_)) || self.lone_cluster(me).is_some();
        if asks && self.old_answer.is_none() && node.proposes.is_none() {
            let delay = |peer| World { old_answer: Some((me as u8, peer as u8, self.answer(peer))), ..*self };
            all.extend(others(me).map(delay));
        }
        if let Some(id) = self.lone_cluster(me) {
            let mut written = World { must_complete: false, ..*self };
            written.cluster_mut(id).has_writes = true;
            all.push(written);
        }
        // Other losses are among the beginnings.
        let is_planned = matches!(node.disk, Disk::Member(id) if self.cluster(id).plan.is_some_and(|plan| !plan.contains(&None)));
        if !self.has_lost_disk && (is_planned || node.accepts.is_some()) {
            let has_spare =
                others(me).iter().all(|other| self.nodes[*other].data.is_some() || node.data.is_none());
            let mut wiped =
                World { has_lost_disk: true, must_complete: self.must_complete && has_spare, ..restarted };
            wiped.nodes[me] = Node { instance: node.instance + 1, entry: node.entry, ..Node::default() };
            all.push(wiped);
        }
        all
    }

    /// The node gets all answers, and nothing else happens.
    pub fn after_calm_turn(&self, me: usize, decider: &mut Decider) -> World {
        match self.nodes[me].proposes {
            Some(_) => {
                others(me).into_iter().fold(*self, |world, peer| world.after_asking_to_accept(me, peer))
            }
            None => self.after_round(me, others(me).map(|peer| self.answer(peer)), decider),
        }
    }

    fn after_asking_to_accept(mut self, me: usize, peer: usize) -> World {
        let node = self.nodes[me];
        let Some((voters, mut awaited)) = self.nodes[me].proposes.take() else { return self };
        if !awaited.contains(&true) {
            let is_for_three = !node.forces && node.data != Some(Data::Split);
            let has_data = node.data.is_some() || node.entry == Entry::Restore;
            let kind = if has_data { Kind::Restored { data: node.data, is_for_three } } else { Kind::Formed };
            self.create(me, Cluster::new(kind, voters));
        } else if !awaited[peer] || self.nodes[peer].accepts == Some(voters) {
            awaited[peer] = false;
            self.nodes[me].proposes = Some((voters, awaited));
        }
        self
    }

    fn after_round(mut self, me: usize, answers: [Heard; 2], decider: &mut Decider) -> World {
        let mut heard = [Heard::Nothing; 3];
        for (peer, answer) in others(me).into_iter().zip(answers) {
            heard[peer] = answer;
        }
        self.old_answer.take_if(|(asker, ..)| usize::from(*asker) == me);
        self.nodes[me].accepts = None;
        let lone = self.lone_cluster(me).map(|id| self.cluster(id).has_writes);
        let action = decider.decide(View { is_etcd: self.is_etcd, me, node: self.nodes[me], lone, heard });
        self.nodes[me].was_forced = self.nodes[me].forces;
        self.act(me, action);
        let lists_me = |heard: &Heard| matches!(heard, Heard::Member { voters, has_leader: true, .. } if voters[me].is_some());
        self.nodes[me].was_called |= self.lone_cluster(me).is_some() && heard.iter().any(lists_me);
        self
    }

    fn act(&mut self, me: usize, action: Action) {
        let Node { instance, disk, .. } = self.nodes[me];
        let alone = NODES.map(|node| (node == me).then_some(instance));
        if disk == Disk::Empty && !matches!(action, Action::None) {
            self.nodes[me].disk = Disk::Joining;
        }
        match action {
            Action::Force => self.create(me, Cluster::new(Kind::Old, alone)),
            Action::SetAside => self.nodes[me].disk = Disk::Emptied,
            Action::Found => self.create(me, Cluster::new(Kind::Founded, alone)),
            Action::Propose(voters) => {
                self.nodes[me].proposes =
                    Some((voters, NODES.map(|node| node != me && voters[node].is_some())));
            }
            Action::Accept(voters) => self.nodes[me].accepts = Some(voters),
            Action::Begin(id) => self.nodes[me].disk = Disk::Member(id),
            Action::Copy(id) if self.holders(id) > 0 => self.nodes[me].disk = Disk::Member(id),
            Action::Join(id) if self.has_leader(id) && !self.cluster(id).has_withdrawn => {
                let cluster = self.cluster_mut(id);
                cluster.has_grown |= cluster.voters[me].replace(instance).is_none();
                self.nodes[me].disk = Disk::Member(id);
            }
            Action::StartOver => {
                (self.nodes[me].disk, self.nodes[me].instance) = (Disk::Joining, instance + 1)
            }
            Action::Withdraw => self.cluster_mut(self.lone_cluster(me).unwrap()).has_withdrawn = true,
            Action::None | Action::Wait | Action::Copy(_) | Action::Join(_) => {}
        }
    }

    fn create(&mut self, me: usize, cluster: Cluster) {
        let id = [1 + me, 4 + me].into_iter().find(|id| self.clusters[*id].is_none()).unwrap();
        self.clusters[id] = Some(cluster);
        self.nodes[me].disk = Disk::Member(id as u8);
    }
}
