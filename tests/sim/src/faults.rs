//! The faults that are injected into a simulated cluster.

use serde::Deserialize;

use crate::random::Random;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// `kill -9`, and a restart some time later.
    Kill,
    /// The same with a power failure: each sector that was not synced is kept or lost.
    PowerCut,
    /// A power failure of all nodes at once.
    Blackout,
    /// The process is stopped and continued.
    Pause,
    /// A clean shutdown and a restart.
    Restart,
    /// A node loses its disk and joins again.
    Wipe,
    /// No message reaches or leaves a node.
    Isolate,
    /// The nodes are split into two groups.
    Split,
    /// No message leaves a node, or no message reaches it.
    OneWay,
    /// Two nodes are disconnected from each other only.
    Link,
    SlowDisk,
    /// An fsync fails. The process must exit.
    FsyncFail,
    SlowLink,
    /// Many messages are lost between all nodes.
    Loss,
    /// Leadership is transferred on request.
    MoveLeader,
    /// A member is removed, and its node joins again.
    Remove,
    /// All nodes but one are stopped and continued. If that one leads, it often stays the leader.
    PauseOthers,
    /// No message passes between any two nodes.
    IsolateAll,
    /// A node, or every node, applies no entry, as during a large delete.
    SlowApply,
    /// The wall clock of a node is wrong, by seconds or years, and is then set right.
    ClockJump,
    /// The newest file of a log is shortened, zeroed or deleted, or the whole log is set back.
    LogDamage,
    /// A node is cut off, loses its state, and gets that of any other node.
    StateLoss,
    /// No large message leaves a node.
    LargeLoss,
    /// A node can call the others, but they cannot call it.
    ClosedPort,
    /// All disks stand still together, as when shared storage pauses.
    SharedStall,
    /// A disk takes longer for each sync than that of a leader may.
    StalledDisk,
    /// Another program takes most or all of the space of a volume, or its inodes, and later returns them.
    FullDisk,
}

/// A fault of a whole site or of its only node, with what must hold meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trial {
    /// Each zone in turn loses its power or its network. The others serve, and leadership returns, but not at once.
    ZoneLoss,
    /// The preferred zone is lost when only the tiebreaker has its last write. The tiebreaker leads, then hands over.
    LoneTiebreaker,
    /// The preferred zone returns, but each of its nodes reaches only the leader. Leadership stays where it is.
    NoMajority,
    /// The disks of the preferred zone are slow. Leadership leaves it for as long as they are.
    SlowZone,
    /// The preferred zone loses its network whenever it leads. Leadership returns ever more rarely.
    Flicker,
    /// The leader loses its large messages. Another node takes over, and stays the leader.
    LargeLoss,
    /// Nobody can call the leader, with the same result.
    ClosedPort,
    /// All disks are so slow that a commit takes seconds. No leader blames its network.
    SlowEverywhere,
    /// A follower returns with an older copy of its disk, and gives up its id.
    SetBack,
    /// All disks stand still together, several times. There is no election.
    SharedStall,
    /// A slow sync fills the queue of the leader's log, and the next one hangs. Another node takes over.
    HungWithFullQueue,
    /// The disk of the leader hangs, and all others are slow. Another node takes over.
    HungAmongSlow,
    /// The leader loses large packets, and all other disks become slow. Leadership moves once.
    LossyAmongSlow,
    /// Each follower in turn applies nothing while the leader is asked to hand over. That follower is not chosen.
    StalledSuccessor,
    /// One follower is down, the other has a slow disk, and the leader's disk is full. There is no election.
    NobodyFit,
    /// Another program fills the leader's volume for five seconds, nearly and then wholly. The history stays.
    LeaderFilled,
    /// The same happens to all volumes at once.
    AllFilled,
    /// The leader cannot create files. The others take writes.
    NoInodes,
    /// A full follower lags by a few values while the leader restarts. It catches up from the log.
    FullFollower,
    /// Both followers become tight while a value is on its way to them. A delete gets through.
    TightFollowers,
    /// Clients fill equal volumes. No node stays paused, deletes get through, and values are accepted again.
    FilledByClients,
    /// The same holds if only the leader has more space.
    LargerLeader,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The leader when the fault begins, or this node if there is none.
    LeaderOr(usize),
    Node(usize),
}

#[derive(Debug, Clone)]
pub struct Fault {
    /// Its index among all faults of the seed.
    pub number: usize,
    pub at_ms: u64,
    pub lasts_ms: u64,
    pub kind: Kind,
    pub target: Target,
    /// For further choices.
    pub random: Random,
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "fault {}: {:?} for {} ms", self.number, self.kind, self.lasts_ms)
    }
}
