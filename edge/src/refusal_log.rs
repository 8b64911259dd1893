//! Logs the connections that fail because their clients speak something that the node refuses. Such a client gets no answer that says why.

use std::fmt::Display;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Anybody can connect, so the node writes at most one such line in this time.
const INTERVAL: Duration = Duration::from_secs(1);

static LAST_LINE: Mutex<Option<Instant>> = Mutex::new(None);

pub fn log_refusal(port: u16, client: IpAddr, reason: impl Display) {
    let mut last = LAST_LINE.lock();
    if last.is_none_or(|last| last.elapsed() >= INTERVAL) {
        *last = Some(Instant::now());
        drop(last);
        log::warn!("refused a connection from {client} to port {port}: {reason}");
    }
}
