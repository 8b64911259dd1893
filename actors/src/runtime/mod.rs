//! What every supervised actor runs on: its name and health, its mailbox, its probes, and the detection of hangs.
//!
//! The design relies on this behavior of actix, besides what [`mailbox`] says. Check it again after an upgrade.
//!
//! - Dropping a request cancels its message if the actor has not handled it yet.
//! - `do_send` to an actor that has ended reports no error.
//! - `MailboxError::Closed` does not tell whether the actor has handled the message, so the outcome of a write is unknown.
//! - A panic ends only one actor of an arbiter, and drops its mailbox. `stopped` and `drop` run while the thread unwinds, so a panic
//!   in either would abort the process. The caller may get its error before they have run.
//! - A blocked actor cannot be stopped, and blocks its whole arbiter.
//! - All futures of an actor's context are polled whenever it wakes. Those of `Response::fut` are separate tasks.

pub(crate) mod component;
pub(crate) mod hang_detection;
pub(crate) mod lifecycle;
pub(crate) mod mailbox;
pub mod process_stats;
pub(crate) mod running_time;
pub(crate) mod while_awaited;
