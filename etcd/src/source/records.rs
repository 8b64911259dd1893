//! Converts the keys and events in etcd's messages to those of this cluster.

use bytes::Bytes;
use vaultdb_actors::follow::{SourceError, SourceEvent};
use vaultdb_kv::{LeaseId, Versioned};

use super::errors::malformed;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};

/// The smallest key. As the end of a range, it means "to the last key".
pub(super) const ALL_KEYS: Bytes = Bytes::from_static(&[0]);

pub(super) fn record(pair: KeyValue) -> Result<(Bytes, Versioned), SourceError> {
    let versioned = Versioned {
        value: pair.value,
        revision: unsigned(pair.mod_revision)?,
        created: unsigned(pair.create_revision)?,
        version: unsigned(pair.version)?,
        lease: LeaseId::new(pair.lease),
    };
    Ok((pair.key, versioned))
}

pub(super) fn event(event: Event) -> Result<SourceEvent, SourceError> {
    let kind = EventType::try_from(event.r#type).map_err(malformed)?;
    let (key, versioned) = record(event.kv.ok_or_else(|| malformed("an event without a key"))?)?;
    Ok(SourceEvent {
        key,
        revision: versioned.revision,
        after: (kind == EventType::Put).then_some(versioned),
        implicit_ttl: event.implicit_ttl.try_into().ok(),
    })
}

pub(super) fn unsigned(number: i64) -> Result<u64, SourceError> {
    u64::try_from(number).map_err(|_| malformed(format!("the negative number {number}")))
}
