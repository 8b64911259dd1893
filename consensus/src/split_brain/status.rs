//! What the rest of the node knows about a split brain.

use super::foreign_calls::ForeignCaller;
use crate::options::NodeMode;
use crate::transport::peer_table::OtherCluster;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Standing {
    #[default]
    Undisputed,
    /// Another cluster keeps calling this node as its member.
    Called(ForeignCaller),
    /// That cluster is the one that clients mean.
    Second(ForeignCaller),
    /// This node serves no keys until it has returned to that cluster, or until an operator has chosen between the two.
    Withdrawn(ForeignCaller),
}

/// How this node's cluster relates to others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SplitBrainStatus {
    pub cluster_id: String,
    /// The cluster from which it was restored or recovered. Only the node on which that was done knows.
    pub replaces: Option<String>,
    pub standing: Standing,
    pub other_peer: Option<OtherCluster>,
    pub mode: NodeMode,
}

impl SplitBrainStatus {
    pub fn called_by(&self) -> Option<&ForeignCaller> {
        match &self.standing {
            Standing::Undisputed => None,
            Standing::Called(caller) | Standing::Second(caller) | Standing::Withdrawn(caller) => Some(caller),
        }
    }

    pub fn is_second(&self) -> bool {
        matches!(self.standing, Standing::Second(_) | Standing::Withdrawn(_))
    }

    pub fn has_withdrawn(&self) -> bool {
        matches!(self.standing, Standing::Withdrawn(_))
    }

    /// What the operator of a second cluster can do.
    pub fn ways_out(&self) -> String {
        let save = match self.mode {
            NodeMode::Native => "vaultdb backup save",
            NodeMode::Etcd => "etcdctl snapshot save",
        };
        let reset = self.mode.how_to_reset();
        let peers = self.mode.how_to_name_peers();
        let force = self.mode.how_to_force();
        format!(
            "To return the node to that cluster, save its keys with `{save}`, stop it, and {reset} and {peers}. \
             To keep the new cluster, stop the node and {force}"
        )
    }
}
