//! The dashboard page, and the live view of the cluster that it shows.
//!
//! The node that serves the page polls the others over HTTP, without consensus, so both also work without a quorum.

pub(crate) mod cluster;
mod member_reports;
pub(crate) mod node_report;
pub(crate) mod page;
pub(crate) mod traffic_history;
