//! Corrupt data is detected before it is served. The node is rebuilt from its peers under a new id, while the other
//! nodes serve all requests.

mod damage;
mod detection;
mod quarantine;
mod rebuild;
