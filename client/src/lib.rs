//! Requests to VaultDB nodes over HTTP: from other nodes and from the command line.
//!
//! Invariant: an answer that was cut off or exceeds a limit is an error, never a shorter answer.

mod client;
mod error;
mod messages;
mod request;
pub mod tls;

pub use client::{Bearer, Client, Credentials, Download, Limits, Response};
pub use error::{ClientError, ErrorKind};
pub use hyper::Method;
pub use messages::{
    ClusterStatus, CreatedToken, JoinRequest, JoinResponse, NewToken, NodeStatus, Status, TokenInfo,
};
