//! Decides which thread runs, and when time passes.

use std::ffi::c_int;

use super::context::Context;
use super::kernel::exit;
use crate::random::{mix, Random};

/// A simulated process: the threads of one node.
pub type ProcessId = u32;

/// The process of the simulator itself. Its clock is the true one.
pub const SIMULATOR: ProcessId = 0;
/// Instead of the number of a thread.
pub const NO_THREAD: usize = usize::MAX;
/// Difference between a correct wall clock and the true clock.
const EPOCH_NS: u64 = 1_800_000_000_000_000_000;
/// The monotonic clock at the start. Not 0, since some programs subtract from it.
const START_NS: u64 = 1_000_000_000_000;
/// Reading the clock takes this long, so that a loop that waits for a time ends.
const READ_CLOCK_NS: u64 = 50;

/// What a thread waits for. `until`: a timeout by the true clock; `u64::MAX`: none.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum State {
    Ready,
    /// A wake-up of this address, by a futex or a lock.
    Address {
        address: usize,
        until: u64,
    },
    Epoll {
        epoll: c_int,
        until: u64,
    },
    Sleep {
        until: u64,
    },
    Join {
        thread: usize,
    },
    /// The moment when no thread can run, before time passes.
    Quiet,
    Ended,
}

impl State {
    fn until(self) -> u64 {
        match self {
            State::Address { until, .. } | State::Epoll { until, .. } | State::Sleep { until } => until,
            State::Ready | State::Join { .. } | State::Quiet | State::Ended => u64::MAX,
        }
    }
}

pub struct Thread {
    pub context: &'static Context,
    pub state: State,
    /// Whether the last wait timed out.
    pub timed_out: bool,
    pub process: ProcessId,
    pub handle: libc::pthread_t,
}

#[derive(Default)]
struct Process {
    drift_ppm: i64,
    /// How far its wall clock is ahead.
    wall_error_ns: i64,
    paused: bool,
}

/// The registration of a file descriptor with an epoll instance.
#[derive(Clone, Copy)]
pub struct Watch {
    pub epoll: c_int,
    pub data: u64,
}

/// An event that `epoll_wait` has not returned yet.
struct Event {
    epoll: c_int,
    data: u64,
    descriptor: c_int,
}

pub struct Scheduler {
    pub threads: Vec<Thread>,
    /// Threads that have not ended.
    live: Vec<usize>,
    processes: Vec<Process>,
    /// By file descriptor.
    watches: Vec<Option<Watch>>,
    events: Vec<Event>,
    /// Number of threads that wait for a lock of C++. With none, unlocking is cheaper.
    pub lock_waiters: usize,
    /// Whether a simulated thread has created a socket.
    pub has_sockets: bool,
    now: u64,
    random: Random,
    /// Random numbers for the program under test.
    pub program_random: Random,
    preempt_one_in: u64,
    hash: u64,
    /// Reused by [`choose`](Self::choose).
    ready: Vec<usize>,
}

impl Scheduler {
    pub fn new(random: Random, program_random: Random, preempt_one_in: u64) -> Self {
        Self {
            threads: Vec::new(),
            live: Vec::new(),
            processes: vec![Process::default()],
            watches: Vec::new(),
            events: Vec::new(),
            lock_waiters: 0,
            has_sockets: false,
            now: START_NS,
            random,
            program_random,
            preempt_one_in,
            hash: 0,
            ready: Vec::new(),
        }
    }

    /// Adds a thread that is ready to run, and returns its number.
    pub fn add_thread(
        &mut self,
        context: &'static Context,
        process: ProcessId,
        handle: libc::pthread_t,
    ) -> usize {
        let id = self.threads.len();
        self.threads.push(Thread { context, state: State::Ready, timed_out: false, process, handle });
        self.live.push(id);
        id
    }

    /// Chooses the next thread.
    pub fn choose(&mut self) -> usize {
        loop {
            let mut next = u64::MAX;
            self.ready.clear();
            for &id in &self.live {
                let thread = &mut self.threads[id];
                let until = thread.state.until();
                if until <= self.now {
                    thread.state = State::Ready;
                    thread.timed_out = true;
                }
                if thread.state != State::Ready {
                    next = next.min(until);
                } else if !self.processes[thread.process as usize].paused {
                    self.ready.push(id);
                }
            }
            if !self.ready.is_empty() {
                let chosen = match self.ready.len() {
                    1 => self.ready[0],
                    _ => *self.random.pick(&self.ready),
                };
                self.note(chosen as u64);
                return chosen;
            }
            if self.wake_for_sockets() > 0 || self.wake_where(1, |state| state == State::Quiet) > 0 {
                continue;
            }
            if next == u64::MAX {
                self.report_deadlock();
            }
            self.now = next;
        }
    }

    /// Wakes the threads for whose sockets the kernel has events, and returns how many.
    fn wake_for_sockets(&mut self) -> usize {
        if !self.has_sockets {
            return 0;
        }
        let awaited = |id: &usize| match self.threads[*id].state {
            State::Epoll { epoll, .. } => Some(libc::pollfd { fd: epoll, events: libc::POLLIN, revents: 0 }),
            _ => None,
        };
        let mut epolls: Vec<_> = self.live.iter().filter_map(awaited).collect();
        // SAFETY: the call changes only `epolls`, and does not wait.
        unsafe { libc::poll(epolls.as_mut_ptr(), epolls.len() as libc::nfds_t, 0) };
        let has_events = |wanted| epolls.iter().any(|epoll| epoll.fd == wanted && epoll.revents != 0);
        self.wake_where(usize::MAX, |state| matches!(state, State::Epoll { epoll, .. } if has_events(epoll)))
    }

    fn report_deadlock(&self) -> ! {
        eprintln!("no thread can ever run again:");
        for &id in &self.live {
            let Thread { process, state, .. } = &self.threads[id];
            eprintln!("  thread {id} of process {process}: {state:?}");
        }
        exit(1);
    }

    pub fn end_thread(&mut self, id: usize) {
        self.threads[id].state = State::Ended;
        self.live.retain(|live| *live != id);
        self.wake_where(usize::MAX, |state| state == State::Join { thread: id });
    }

    /// Wakes up to `count` threads in a matching state, and returns how many.
    fn wake_where(&mut self, count: usize, matches: impl Fn(State) -> bool) -> usize {
        let mut woken = 0;
        for &id in &self.live {
            let thread = &mut self.threads[id];
            if woken < count && matches(thread.state) {
                thread.state = State::Ready;
                woken += 1;
            }
        }
        woken
    }

    pub fn wake_address(&mut self, wanted: usize, count: usize) -> usize {
        self.wake_where(count, |state| matches!(state, State::Address { address, .. } if address == wanted))
    }

    pub fn watch(&mut self, descriptor: c_int, watch: Option<Watch>) {
        let place = descriptor as usize;
        self.watches.resize(self.watches.len().max(place + 1), None);
        self.watches[place] = watch;
    }

    /// Wakes the threads that poll a descriptor after a write to it. Returns false if it is not polled.
    pub fn written_to(&mut self, descriptor: c_int) -> bool {
        let Some(Some(Watch { epoll, data })) = self.watches.get(descriptor as usize).copied() else {
            return false;
        };
        if !self.events.iter().any(|known| (known.epoll, known.descriptor) == (epoll, descriptor)) {
            self.events.push(Event { epoll, data, descriptor });
        }
        self.wake_where(
            usize::MAX,
            |state| matches!(state, State::Epoll { epoll: waits, .. } if waits == epoll),
        );
        true
    }

    /// The user data of up to `count` events of an epoll instance.
    pub fn take_events(&mut self, wanted: c_int, count: usize) -> Vec<u64> {
        let mut taken = Vec::new();
        self.events.retain(|event| {
            let is_taken = event.epoll == wanted && taken.len() < count;
            if is_taken {
                taken.push(event.data);
            }
            !is_taken
        });
        taken
    }

    pub fn create_process(&mut self, drift_ppm: i64) -> ProcessId {
        self.processes.push(Process { drift_ppm, ..Process::default() });
        ProcessId::try_from(self.processes.len() - 1).expect("few processes")
    }

    pub fn kill(&mut self, process: ProcessId) {
        let threads = &mut self.threads;
        self.live.retain(|id| threads[*id].process != process);
    }

    pub fn pause(&mut self, process: ProcessId, paused: bool) {
        self.processes[process as usize].paused = paused;
    }

    pub fn now_ns(&self) -> u64 {
        self.now - START_NS
    }

    /// Reads the monotonic clock of a process.
    pub fn read_clock(&mut self, process: ProcessId) -> u64 {
        self.now += READ_CLOCK_NS;
        let ppm = i128::from(self.processes[process as usize].drift_ppm);
        let now = i128::from(self.now);
        (now + now * ppm / 1_000_000) as u64
    }

    /// Reads the wall clock of a process. It does not drift, as with NTP.
    pub fn read_wall_clock(&mut self, process: ProcessId) -> u64 {
        self.now += READ_CLOCK_NS;
        (self.now + EPOCH_NS).saturating_add_signed(self.processes[process as usize].wall_error_ns)
    }

    pub fn set_wall_error(&mut self, process: ProcessId, ahead_ns: i64) {
        self.processes[process as usize].wall_error_ns = ahead_ns;
    }

    /// The true time at which the wall clock of a process shows `time`, unless it jumps before that.
    pub fn when_wall(&self, process: ProcessId, time: u64) -> u64 {
        match time {
            u64::MAX => time,
            _ => time
                .saturating_add_signed(-self.processes[process as usize].wall_error_ns)
                .saturating_sub(EPOCH_NS),
        }
    }

    /// Whether reading the clock lets another thread run this time.
    pub fn preempts(&mut self) -> bool {
        self.random.one_in(self.preempt_one_in)
    }

    /// The true time at which the clock of a process shows `time`.
    pub fn when(&self, process: ProcessId, time: u64) -> u64 {
        if time == u64::MAX {
            return time;
        }
        let ppm = i128::from(self.processes[process as usize].drift_ppm);
        // Rounded up, so that the clock has certainly reached it.
        (i128::from(time) * 1_000_000 / (1_000_000 + ppm) + 2) as u64
    }

    /// The true time after a duration by the clock of a process.
    pub fn after(&self, process: ProcessId, span: u64) -> u64 {
        match self.when(process, span) {
            u64::MAX => u64::MAX,
            span => self.now.saturating_add(span),
        }
    }

    fn note(&mut self, what: u64) {
        self.hash = mix(self.hash ^ what.wrapping_mul(0x9e37_79b9) ^ self.now);
    }

    pub fn note_text(&mut self, text: &str) {
        self.hash = text.bytes().fold(self.hash, |hash, byte| mix(hash ^ u64::from(byte)));
    }

    pub fn event_hash(&self) -> u64 {
        self.hash
    }
}

/// What a correct wall clock shows this many nanoseconds after the start.
pub fn unix_ms_at(ns: u64) -> u64 {
    (EPOCH_NS + START_NS + ns) / 1_000_000
}
