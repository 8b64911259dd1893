//! Locks and elections by etcd's recipe, for all front ends: each contender creates the key `name/lease`, and the oldest key holds
//! the lock. Its create revision is the fencing number.
//!
//! 1. `name`: the keys of a lock.
//! 2. `contender`: the transactions by which one request enters the queue, waits and leaves.
//! 3. `request`: the life of a request, its lease, and the cleanup that outlasts its client.

mod contender;
mod name;
mod request;

pub use contender::{LockOutcome, LockRequest};
pub use name::Lock;
pub use request::acquire;
