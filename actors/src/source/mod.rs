//! The cluster that this one follows, as far as all parts of a node need it: its interface, what is known of it, and reads that
//! wait for it. [`crate::follow_actor`] does the talking.
//!
//! The two are separate folders because `node_state` and `store` use this one, and the actor uses them.

pub(crate) mod barrier;
pub(crate) mod contact;
pub(crate) mod interface;
pub(crate) mod status;
