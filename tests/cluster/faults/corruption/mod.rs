//! Corrupt data is detected before it is served. The node is repaired, or rebuilt under a new id, while the other
//! nodes serve all requests.

pub mod damage;
mod detection;
mod forgetting;
mod last_copy;
mod quarantine;
pub mod rebuild;
mod repair;
