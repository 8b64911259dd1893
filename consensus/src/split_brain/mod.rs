//! Finds out whether this node belongs to a second cluster: it was started empty at the address of another cluster's member.
//!
//! 1. `foreign_calls` notes who calls from other clusters. `other_clusters` keeps what must outlast a restart.
//! 2. `watch` is the one task. It turns these facts into the `status`, and has the callers asked what they want.
//! 3. `writes` says whether the cluster was used. An unused one starts over, and a used one withdraws.
//!
//! Invariant: only a cluster that empty nodes have founded can be a second one. Calls alone make its only member withdraw its
//! keys. A member of several withdraws them once an inquiry has verified the calls.

pub mod foreign_calls;
pub mod other_clusters;
pub mod status;
pub mod watch;
pub mod writes;
