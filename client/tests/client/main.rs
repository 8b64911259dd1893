//! Tests of the client against servers that the tests control.

#![allow(clippy::unwrap_used)]

mod failover;
mod requests;
mod tls;
