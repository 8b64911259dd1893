//! Connections between nodes: messages, framing, dialling and accepting.

pub(crate) mod callers;
pub(crate) mod connection;
pub(crate) mod connection_pool;
pub(crate) mod etcd_peer;
pub(crate) mod faults;
pub(crate) mod frame_codec;
pub(crate) mod hello;
pub(crate) mod link;
pub(crate) mod message;
pub(crate) mod peer_table;
pub(crate) mod peer_traffic;
pub(crate) mod places;
pub(crate) mod server;
pub(crate) mod tcp;
mod votes;

pub use etcd_peer::rehearse_call;
/// Tests use these to speak the protocol themselves.
#[doc(hidden)]
pub use message::{Request, Response};
pub use tcp::{call_peers_from, Accept, Connection, Dial, Tcp, TcpAccept};
