//! The blocking HTTP/1.1 client of all tests. It sends exactly the bytes that it is given, whereas a library would normalize
//! paths and headers.
//!
//! - [`Conn`] is one connection, for tests of the protocol. It panics if a request fails.
//! - [`Client`] connects when it has to, for tests with faults. Its errors say whether a request was sent.
//! - [`framing`] has the checks of HTTP/1.1 that both ports must pass.

pub mod access;
mod client;
mod conn;
pub mod framing;
mod request;
mod response;
mod stream;

pub use client::{certificate_of, send, Client, Failure};
pub use conn::{Chunks, Conn};
pub use request::Request;
pub use response::Response;
