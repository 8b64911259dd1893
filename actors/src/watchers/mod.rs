//! Serves the watches of one worker. A watcher is only a cursor (`watcher`); the events are in blocks that all share (`block`).
//!
//! 1. The actor reads each new revision once (`actor`), and keeps the events that any watcher wants (`key_index`).
//! 2. It wakes the watchers of these keys, which take their events from the recent blocks (`table`). Many watchers of one key rest in
//!    between (`rest`).
//! 3. Watchers that start earlier, or read too slowly, share catch-up reads of the history (`catch_up`).
//! 4. A revision that is too large for a block is read in parts, for each watcher by itself (`large_revision`).
//!
//! Applying a write does no work for a watcher, and a port takes a watcher's next events only once its client has read the earlier ones.
//! The table outlives the actor, so a restart loses nothing.

mod actor;
mod block;
mod catch_up;
mod key_index;
mod large_revision;
mod rest;
mod table;
mod totals;
mod watcher;

pub(crate) use actor::{read_deadline, WatchActor, Watchers};
pub use block::{WatchEvent, WatchEvents};
pub use totals::WatchStats;
pub(crate) use totals::WatchTotals;
pub use watcher::WatchRequest;
pub(crate) use watcher::WatcherId;
