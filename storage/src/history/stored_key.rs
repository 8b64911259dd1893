//! A key that a scan passes. Its value is read only on request.

use vaultdb_kv::{ListItem, Value, Versioned};

use super::reader::Reader;
use crate::error::ReadFailure;
use crate::state::record::{Content, Header};

pub struct StoredKey<'a> {
    pub(crate) reader: &'a Reader,
    pub(crate) key: &'a [u8],
    pub(crate) header: Header,
    pub(crate) content: Content<&'a [u8]>,
}

impl<'a> StoredKey<'a> {
    /// Without the value.
    pub fn item(&self) -> ListItem<'a> {
        ListItem { value: None, ..self.header.list_item(self.key, &[]) }
    }

    pub fn value_bytes(&self) -> usize {
        self.content.len()
    }

    pub fn value(&self) -> Result<Value, ReadFailure> {
        self.reader.value(self.header, self.content)
    }

    /// With the value.
    pub fn versioned(&self) -> Result<Versioned, ReadFailure> {
        self.value().map(|value| self.header.with_value(value))
    }
}
