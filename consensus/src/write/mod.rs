//! The path of a batch of writes into the leader's log.
//!
//! 1. `forward`: a follower sends the batch to the leader.
//! 2. `disk_space`: the leader refuses the writes for which no majority has space. `space_ledger` keeps the account, and
//!    `space_reports` asks the voters.
//! 3. `revision_time`: the leader stamps the batch with its clock.
//! 4. `propose`: the leader hands the batch to openraft, and responds to each write once it is applied. Before that, the
//!    batch may wait for the `backlog` or the `key_pace`.
//! 5. `early_ack`: for `ack=leader`, the leader instead responds once its own disk has the write. `pending_starts` tells it when
//!    the write may still be refused.
//!
//! Invariant: a write is reported as not applied only if no log can contain it, or if it was refused when it was applied.

pub mod backlog;
pub mod disk_space;
pub mod early_ack;
pub mod forward;
pub mod key_pace;
mod pending_starts;
pub mod propose;
pub mod revision_time;
pub mod space_ledger;
pub mod space_reports;
