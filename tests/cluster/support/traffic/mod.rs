//! Clients, and loads that record what they were told.

pub mod access;
pub mod contention;
pub mod dice;
pub mod go_clients;
pub mod http;
pub mod ledger;
pub mod load;
pub mod lock_holders;
pub mod stream;
pub mod watchers;
