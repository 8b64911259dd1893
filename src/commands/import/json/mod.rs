//! Reads JSON of any size: records, one per line or in an array, an object of keys and values, and answers of etcd.
//!
//! 1. `shape` tells these apart in the sample.
//! 2. `reader` walks through the input with `scanner`, which holds one value at a time.
//! 3. `fields` makes a record of an object, and decodes the Base64 of etcd and Consul. `encoded` notices that of other records.
//! 4. `vault` unwraps the object of keys in an answer of Vault.

mod encoded;
mod fields;
mod reader;
mod scanner;
mod shape;
pub mod vault;

pub use reader::Json;
pub use scanner::{Scalar, Scanner};
pub use shape::{is_json, wrapper};
