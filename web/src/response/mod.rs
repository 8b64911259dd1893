//! What the server sends.

pub(crate) mod follow_json;
pub(crate) mod list_json;
pub(crate) mod reply;
pub(crate) mod settings_json;
pub(crate) mod status_json;
pub(crate) mod unsent_answers;
pub(crate) mod watch_events;
