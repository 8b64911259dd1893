//! Clients, and loads that record what they were told.

pub mod contention;
pub mod dice;
pub mod go_clients;
pub mod ledger;
pub mod load;
pub mod lock_holders;
pub mod watchers;

pub use vaultdb_kit::http::{self, access};
