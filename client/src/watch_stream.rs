//! Decodes the server-sent events of one `GET /v1/watch`.
//!
//! Invariant: the events of a revision are returned together or not at all.

use bytes::{Bytes, BytesMut};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use vaultdb_kv::limits::TXN_KEY_BYTES_MAX;
use vaultdb_kv::{LeaseId, Revision};

use crate::client::Download;
use crate::error::ErrorKind;
use crate::item::{decode_field, encode, Versioned};

/// For one revision with 256 MiB of keys and values, if JSON writes each byte as `\u0000`. Only a delete can be larger.
const REVISION_BYTES_MAX: usize = 7 * TXN_KEY_BYTES_MAX;

/// One change of one key. Its JSON is that of `GET /v1/watch`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Fields")]
pub struct Event {
    pub key: Bytes,
    pub revision: Revision,
    /// Unix time by the leader's clock.
    pub time_ms: u64,
    /// `None` if the key was deleted.
    pub after: Option<Versioned>,
    /// `None` if the key did not exist, or without [`crate::WatchOptions::before`].
    pub before: Option<Versioned>,
}

/// Of an event, or of its `before`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    revision: Revision,
    created: Revision,
    version: u64,
    lease: Option<LeaseId>,
    time_ms: u64,
    before: Option<Box<Fields>>,
}

impl Fields {
    fn into_state(self) -> Result<Option<Versioned>, String> {
        let Fields { revision, created, version, lease, .. } = self;
        let value = decode_field("value", self.value, self.value_base64)?;
        Ok(value.map(|value| Versioned { value, revision, created, version, lease }))
    }
}

impl TryFrom<Fields> for Event {
    type Error = String;

    fn try_from(mut fields: Fields) -> Result<Self, String> {
        let key =
            decode_field("key", fields.key.take(), fields.key_base64.take())?.ok_or("\"key\" is missing")?;
        let before = fields.before.take().map_or(Ok(None), |before| before.into_state())?;
        Ok(Self {
            key,
            revision: fields.revision,
            time_ms: fields.time_ms,
            before,
            after: fields.into_state()?,
        })
    }
}

impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        encode(&mut object, "key", &self.key)?;
        match &self.after {
            Some(after) => {
                encode(&mut object, "value", &after.value)?;
                object.serialize_entry("revision", &after.revision)?;
                object.serialize_entry("created", &after.created)?;
                object.serialize_entry("version", &after.version)?;
                if let Some(lease) = &after.lease {
                    object.serialize_entry("lease", lease)?;
                }
            }
            None => object.serialize_entry("revision", &self.revision)?,
        }
        object.serialize_entry("time_ms", &self.time_ms)?;
        if let Some(before) = &self.before {
            object.serialize_entry("before", before)?;
        }
        object.end()
    }
}

#[derive(Deserialize)]
struct Failure {
    status: u16,
}

#[derive(Debug)]
pub(crate) struct WatchStream {
    download: Download,
    unread: BytesMut,
    /// This much of `unread` has no line feed.
    searched: usize,
    /// Of the event that is being read.
    name: String,
    /// Of the revision that is being read.
    events: Vec<Event>,
    revision_bytes: usize,
}

impl WatchStream {
    pub(crate) fn new(download: Download) -> Self {
        let (unread, name, events) = Default::default();
        Self { download, unread, searched: 0, name, events, revision_bytes: 0 }
    }

    /// The next complete revision with its events; none if it only tells progress. Can be cancelled.
    pub(crate) async fn next(&mut self) -> Result<(Revision, Vec<Event>), ErrorKind> {
        loop {
            let line = self.next_line().await?;
            let line = std::str::from_utf8(&line).map_err(unexpected)?;
            match (line.trim_end().split_once(": "), &*self.name) {
                (Some(("event", name)), _) => name.clone_into(&mut self.name),
                (Some(("data", json)), "set" | "delete") => {
                    self.events.push(serde_json::from_str(json).map_err(unexpected)?);
                }
                (Some(("data", json)), "compacted" | "error") => {
                    let Failure { status } = serde_json::from_str(json).map_err(unexpected)?;
                    return Err(ErrorKind::from_answer(status, json.as_bytes()));
                }
                // A node sends it after the data.
                (Some(("id", id)), _) => {
                    self.revision_bytes = 0;
                    return Ok((id.parse().map_err(unexpected)?, std::mem::take(&mut self.events)));
                }
                _ => {}
            }
        }
    }

    async fn next_line(&mut self) -> Result<BytesMut, ErrorKind> {
        loop {
            if let Some(at) = self.unread[self.searched..].iter().position(|byte| *byte == b'\n') {
                return Ok(self.unread.split_to(std::mem::take(&mut self.searched) + at + 1));
            }
            self.searched = self.unread.len();
            let piece = self.download.next_piece().await.map_err(|error| error.kind)?;
            let piece = piece.ok_or_else(|| ErrorKind::NoAnswer("the node ended the watch".into()))?;
            self.revision_bytes += piece.len();
            if self.revision_bytes > REVISION_BYTES_MAX {
                return Err(unexpected(format!("a revision has more than {REVISION_BYTES_MAX} bytes")));
            }
            self.unread.extend_from_slice(&piece);
        }
    }
}

fn unexpected(error: impl ToString) -> ErrorKind {
    ErrorKind::Unexpected(error.to_string())
}
