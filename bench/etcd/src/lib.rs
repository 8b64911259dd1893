//! What the load generator and the forwarder share: a timer that is more precise than the millisecond of Tokio's.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Instant;

use rustix::time::{timerfd_create, timerfd_settime};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::unix::AsyncFd;
use tokio::io::Interest;

pub struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    #[allow(deprecated, reason = "the successor is unsafe, and asks for what an OwnedFd guarantees")]
    pub fn new() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
        AsyncFd::with_interest(timer, Interest::READABLE).map(Self)
    }

    pub async fn sleep_until(&mut self, due: Instant) -> io::Result<()> {
        // A time of zero would disarm the timer.
        while let Some(left) = due.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            let it_value = Timespec::try_from(left).map_err(io::Error::other)?;
            // Setting the timer also resets it, so it need not be read.
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
            self.0.readable().await?.clear_ready();
        }
        Ok(())
    }
}
