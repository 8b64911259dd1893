//! The first message on a connection, in each direction: who calls whom, and which versions they support.
//!
//! Invariant: every release understands these messages of every other one. So they are JSON, fields are only added, and readers
//! ignore unknown ones. All later messages have the version on which both have agreed.

use std::io;
use std::net::IpAddr;

use bytes::BytesMut;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{version, MemberAddr, NodeId, Versions};

use super::message::{write_out, Writer};
use crate::api::{JoinReply, JoinRequest};
use crate::identity::{Member, Newcomer, Plan};

/// From the node that connects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Greeting {
    Hello(Hello),
    /// From a node without a cluster.
    Form(FormCall),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HelloAnswer {
    Welcome {
        /// Of all later messages on this connection.
        version: u32,
        /// What the answering node supports.
        versions: Versions,
        /// As in [`Hello`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        addr: Option<String>,
    },
    Form(FormAnswer),
    Refused(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// What the caller supports.
    pub versions: Versions,
    /// As far as the caller has applied the log.
    pub cluster_version: u32,
    pub cluster_id: String,
    pub from: NodeId,
    pub to: NodeId,
    /// Where the caller listens, whatever the name server says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<IpAddr>,
    /// The Raft address that the node advertises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: String,
    /// The cluster of the node that refuses; `None` if it belongs to none.
    pub cluster_id: Option<String>,
    pub cluster_version: u32,
    /// The address of another running process with the caller's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<String>,
    /// The node is alive, and expects to return as the member that it was.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_repairing: bool,
}

impl Refusal {
    pub fn during_repair() -> Self {
        Self { reason: "this node is repairing its data".into(), is_repairing: true, ..Self::default() }
    }
}

/// A request between nodes that form a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FormCall {
    /// Who are you? From the node with this instance.
    Look {
        instance: String,
        /// As in [`Hello`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        addr: Option<String>,
    },
    Hold(Plan),
    /// The plan is begun. Only its proposer says so, and only once its own identity is durable.
    Begun(Plan),
    /// From a node in etcd's place.
    Join(PeerJoin),
    /// Like `Look`, but a member claims a leader only if a majority confirms one now.
    ConfirmLeader,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerJoin {
    pub request: JoinRequest,
    /// The only cluster to join; `None` for any.
    pub cluster_id: Option<String>,
    /// Has no effect, and is sent as `false`. Release 0.9.0 needs the field.
    pub is_founder: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FormAnswer {
    /// Belongs to no cluster.
    Newcomer(Newcomer),
    /// Holds the plan that it was asked to.
    Held,
    /// Belongs to a cluster. Its founders are listed if there were several.
    Member {
        cluster: Plan,
        has_leader: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        roster: Option<Roster>,
    },
    Joined(JoinReply),
    NotJoined(JoinRefusal),
}

/// The member that answers, and all that it knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub own_id: NodeId,
    pub own_addr: MemberAddr,
    pub members: Vec<Listed>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub id: NodeId,
    pub name: String,
    /// `None` if its node has never started, or was replaced.
    pub instance: Option<String>,
    pub is_voter: bool,
    /// The member that answers has no contact with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_silent: bool,
    /// Of its Raft port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
}

/// Why a member did not let a node join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinRefusal {
    Temporary(String),
    /// Usually another member has this name.
    Conflict(String),
    Permanent(String),
}

impl Hello {
    pub fn new(me: &Member, to: NodeId, versions: Versions, cluster_version: u32) -> Self {
        Hello {
            versions,
            cluster_version,
            cluster_id: me.cluster_id.clone(),
            from: me.id,
            to,
            ip: None,
            addr: Some(me.addr.raft.clone()),
        }
    }

    /// The answer of node `me`, which supports `versions`.
    pub fn answer(&self, me: &Member, versions: Versions, cluster_version: u32) -> HelloAnswer {
        let refused = |reason| {
            HelloAnswer::Refused(Refusal {
                reason,
                cluster_id: Some(me.cluster_id.clone()),
                cluster_version,
                original: None,
                is_repairing: false,
            })
        };
        if self.cluster_id != me.cluster_id {
            return refused(format!("it belongs to another cluster, {}", me.cluster_id));
        }
        if self.to != me.id {
            return refused(format!("expected node {} at this address, found node {}", self.to, me.id));
        }
        if let Err(reason) = self.versions.check_peer() {
            return refused(reason);
        }
        // One of them may not have applied the rise yet.
        let needed = self.cluster_version.max(cluster_version);
        let both_support_it = versions.support(needed) && self.versions.support(needed);
        match Versions::common([versions, self.versions]).filter(|_| both_support_it) {
            Some(version) => HelloAnswer::Welcome { version, versions, addr: Some(me.addr.raft.clone()) },
            None => refused(format!(
                "node {} supports versions {}, node {} supports {versions}, and the cluster has {}",
                self.from,
                self.versions,
                me.id,
                if needed == version::UNSET { "none yet".to_owned() } else { format!("version {needed}") }
            )),
        }
    }
}

pub async fn send<T: Serialize>(writer: &mut Writer, message: &T) -> io::Result<()> {
    write_out(writer, &mut encode(message)?).await
}

/// The length of the JSON, and the JSON.
pub fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let body = serde_json::to_vec(message)?;
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes(), body.as_slice()].concat())
}

pub fn parse<T: DeserializeOwned>(frame: &BytesMut) -> io::Result<T> {
    Ok(serde_json::from_slice(frame)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use vaultdb_kv::MemberAddr;

    use super::*;

    const fn release(oldest: u32) -> Versions {
        Versions { oldest, newest: oldest + 1 }
    }

    fn member(id: NodeId) -> Member {
        let (cluster_id, name, instance) = ("c".into(), format!("n{id}"), "i".into());
        Member { cluster_id, id, name, instance, addr: MemberAddr::default() }
    }

    fn text<T: Serialize>(message: &T) -> String {
        serde_json::to_string(message).unwrap()
    }

    fn parsed<T: DeserializeOwned>(text: &str) -> T {
        parse(&BytesMut::from(text)).unwrap()
    }

    /// Release 0.2.0 sends and reads exactly this. A later release may add fields.
    #[test]
    fn greetings_are_pinned_and_may_be_extended() {
        let hello = Greeting::Hello(Hello { addr: None, ..Hello::new(&member(1), 2, release(1), 2) });
        let bytes = r#"{"hello":{"versions":{"oldest":1,"newest":2},"cluster_version":2,"cluster_id":"c","from":1,"to":2}}"#;
        assert_eq!(text(&hello), bytes);
        let extended = bytes
            .replace("\"to\":2", r#""to":2,"zone":{"name":"z"}"#)
            .replace("\"newest\"", r#""x":[],"newest""#);
        assert_eq!(parsed::<Greeting>(&extended), hello);

        assert_eq!(encode(&hello).unwrap(), [b"\0\0\0\x63", bytes.as_bytes()].concat());

        let look = Greeting::Form(FormCall::Look { instance: "i".into(), addr: None });
        assert_eq!(text(&look), r#"{"form":{"look":{"instance":"i"}}}"#);
        let welcome = HelloAnswer::Welcome { version: 2, versions: release(1), addr: None };
        assert_eq!(text(&welcome), r#"{"welcome":{"version":2,"versions":{"oldest":1,"newest":2}}}"#);
        let refused = HelloAnswer::Refused(Refusal {
            original: None,
            is_repairing: false,
            reason: "r".into(),
            cluster_id: Some("c".into()),
            cluster_version: 2,
        });
        assert_eq!(text(&refused), r#"{"refused":{"reason":"r","cluster_id":"c","cluster_version":2}}"#);
        let (addr, versions) = (MemberAddr { raft: "r".into(), http: "h".into() }, release(1));
        let newcomer = Newcomer {
            name: "n".into(),
            instance: "i".into(),
            addr,
            versions,
            restores: false,
            foreign: None,
            holds_state_of: None,
        };
        let newcomer = HelloAnswer::Form(FormAnswer::Newcomer(newcomer));
        assert_eq!(
            text(&newcomer),
            r#"{"form":{"newcomer":{"name":"n","instance":"i","addr":{"raft":"r","http":"h"},"versions":{"oldest":1,"newest":2}}}}"#
        );
    }

    /// The agreed version, or the reason for the refusal.
    fn agree(caller: (Versions, u32), answering: (Versions, u32)) -> Result<u32, String> {
        let hello = Hello::new(&member(1), 2, caller.0, caller.1);
        match hello.answer(&member(2), answering.0, answering.1) {
            HelloAnswer::Welcome { version, versions, .. } => {
                assert_eq!(versions, answering.0);
                Ok(version)
            }
            HelloAnswer::Refused(refusal) => {
                assert_eq!(
                    (refusal.cluster_id.as_deref(), refusal.cluster_version),
                    (Some("c"), answering.1)
                );
                Err(refusal.reason)
            }
            HelloAnswer::Form(_) => panic!("nobody asked"),
        }
    }

    #[test]
    fn adjacent_releases_agree_until_the_cluster_version_excludes_one() {
        for (old, new) in [(6, 7), (7, 6)] {
            assert_eq!(agree((release(old), 7), (release(new), 7)), Ok(7));
            assert_eq!(agree((release(old), 0), (release(new), 0)), Ok(7), "a new cluster");
        }
        assert_eq!(agree((release(7), 7), (release(7), 8)), Ok(8), "one is behind");
        for (caller, answering) in [((release(6), 7), (release(7), 8)), ((release(7), 8), (release(6), 7))] {
            let refused = agree(caller, answering).unwrap_err();
            for part in ["6 to 7", "7 to 8", "version 8"] {
                assert!(refused.contains(part), "{part} is not in: {refused}");
            }
        }
        assert!(agree((release(6), 0), (release(8), 0)).is_err(), "nothing in common");
        assert!(agree((release(5), 6), (release(6), 6)).unwrap_err().contains("to 0.9.0 first"));
    }

    #[test]
    fn other_nodes_are_refused() {
        let hello = Hello::new(&member(1), 2, release(6), 6);
        let refused =
            |hello: &Hello| matches!(hello.answer(&member(2), release(6), 6), HelloAnswer::Refused(_));
        assert!(!refused(&hello));
        assert!(refused(&Hello { to: 3, ..hello.clone() }));
        assert!(refused(&Hello { cluster_id: "d".into(), ..hello }));
    }
}
