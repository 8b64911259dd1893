//! The signals of a client command.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::{fs, io};

use nix::sys::signal::SigSet;
use rustix::process::{getpid, Signal};
use tokio::signal::unix::{self, SignalKind};

/// As in shells, the exit code after a fatal signal is this number plus that of the signal.
pub const EXIT_SIGNALLED: i32 = 128;

/// People and service managers end a command with these.
pub const ENDING_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// The handlers of [`obey_as_first_process`] end the process only until [`Signals::catch`] takes the signals over.
static ARE_UNCAUGHT: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| AtomicBool::new(true).into());

/// A parent that uses sigwait(3) or signalfd(2) passes its blocked signals on, and no handler would ever see them.
/// Threads and programs inherit the mask, so this must run before any of them starts.
pub fn unblock_all() {
    SigSet::empty().thread_set_mask().expect("the empty mask is valid");
}

/// The first process of a container gets only the signals that it catches. This lets them end it like any other process.
pub fn obey_as_first_process() -> io::Result<()> {
    if getpid().is_init() {
        for signal in ENDING_SIGNALS.map(Signal::as_raw) {
            signal_hook::flag::register_conditional_shutdown(
                signal,
                EXIT_SIGNALLED + signal,
                ARE_UNCAUGHT.clone(),
            )?;
        }
    }
    Ok(())
}

/// Ends the process as the signal would have, had it not been caught. A shell stops its script only then.
pub fn exit_by(signal: Signal) -> ! {
    if !getpid().is_init() {
        // This returns only for a signal that does not end a process.
        let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
    }
    std::process::exit(EXIT_SIGNALLED + signal.as_raw())
}

/// Caught signals. They never have their default effect again.
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub fn catch(
        unless_ignored: impl IntoIterator<Item = Signal>,
        always: impl IntoIterator<Item = Signal>,
    ) -> io::Result<Self> {
        let caught = unless_ignored.into_iter().filter(|signal| !is_ignored(*signal)).chain(always);
        let streams = caught.map(|signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)));
        let streams = streams.collect::<io::Result<_>>()?;
        ARE_UNCAUGHT.store(false, Ordering::SeqCst);
        Ok(Self(streams))
    }

    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let caught =
                streams.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            caught.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Returns whether the process ignores a signal. Catching such a signal would undo `nohup` for the program.
fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}
