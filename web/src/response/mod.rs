//! What the server sends.

pub(crate) mod list_json;
pub(crate) mod redaction;
pub(crate) mod reply;
pub mod status_json;
pub(crate) mod unreadable;
pub(crate) mod unsent_answers;
pub(crate) mod watch_events;
