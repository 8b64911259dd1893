//! What a client sends, read strictly: a parameter is honoured in full, or refused.

pub(crate) mod cursor;
pub(crate) mod history_query;
pub(crate) mod json;
pub(crate) mod key_path;
pub(crate) mod known_parameters;
pub(crate) mod list_query;
pub(crate) mod note;
pub(crate) mod permission_json;
pub(crate) mod preconditions;
pub(crate) mod query;
pub(crate) mod txn_json;
pub(crate) mod watch_query;
