//! The scheduler and the thread that currently runs.
//!
//! Invariant: only the running simulated thread uses the [`Scheduler`].

use std::cell::{Cell, UnsafeCell};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use super::context::Context;
use super::meter::{set_counting, THREAD_SWITCHES};
use super::scheduler::{ProcessId, Scheduler, State, NO_THREAD, SIMULATOR};

const FIRST_THREAD: usize = 0;

static IS_ON: AtomicBool = AtomicBool::new(false);
static SCHEDULER: OneAtATime<Option<Scheduler>> = OneAtATime(UnsafeCell::new(None));
/// The thread that ended last. Its kernel thread may end, too, once another simulated thread runs.
static ENDED: AtomicUsize = AtomicUsize::new(NO_THREAD);

thread_local! {
    /// The number of this thread; [`NO_THREAD`] outside of the simulation.
    static ME: Cell<usize> = const { Cell::new(NO_THREAD) };
}

struct OneAtATime<T>(UnsafeCell<T>);

// SAFETY: only the running simulated thread reaches the content, and a switch has a full barrier.
unsafe impl<T> Sync for OneAtATime<T> {}

/// No reference to the scheduler may live across [`block`], which lets other threads use it.
pub fn scheduler() -> &'static mut Scheduler {
    // SAFETY: called only by simulated threads, of which one runs at a time.
    unsafe { (*SCHEDULER.0.get()).as_mut().expect("the machine was started") }
}

/// Starts the simulation. The calling thread becomes its first one. `handle`: that of the calling thread.
pub fn start(new: Scheduler, handle: libc::pthread_t) {
    // SAFETY: no simulated thread exists yet.
    unsafe { *SCHEDULER.0.get() = Some(new) };
    ME.set(scheduler().add_thread(Context::of_caller(), SIMULATOR, handle));
    IS_ON.store(true, SeqCst);
}

/// Whether the calling thread is simulated. Other threads, and all before the start, get the real functions of libc.
pub fn is_simulated() -> bool {
    IS_ON.load(SeqCst) && ME.try_with(Cell::get).unwrap_or(NO_THREAD) != NO_THREAD
}

/// The process of the calling thread.
pub fn process() -> ProcessId {
    scheduler().threads[ME.get()].process
}

/// Lets the calling thread act for another process during `work`.
pub fn act_for(process: ProcessId, work: impl FnOnce()) {
    let me = ME.get();
    let own = std::mem::replace(&mut scheduler().threads[me].process, process);
    work();
    scheduler().threads[me].process = own;
}

/// Runs other threads until `state` is over. Returns whether it timed out.
pub fn block(state: State) -> bool {
    let me = ME.get();
    THREAD_SWITCHES.add(1);
    set_counting(false);
    let thread = &mut scheduler().threads[me];
    (thread.state, thread.timed_out) = (state, false);
    let context = thread.context;
    let next = scheduler().choose();
    if next != me {
        switch(context, next);
        release_ended();
    }
    set_counting(me != FIRST_THREAD);
    scheduler().threads[me].timed_out
}

fn switch(context: &Context, next: usize) {
    let next = scheduler().threads[next].context;
    // SAFETY: `next` waits in `sim_switch` or `sim_lend`, since it does not run.
    unsafe { context.switch_to(next) };
}

fn release_ended() {
    let ended = ENDED.swap(NO_THREAD, SeqCst);
    if ended != NO_THREAD {
        scheduler().threads[ended].context.give_back();
    }
}

/// Waits, on a new kernel thread, until the simulated thread `id` runs for the first time.
pub fn begin(id: usize, context: &Context) {
    context.lend();
    release_ended();
    ME.set(id);
    set_counting(true);
}

/// Ends the calling simulated thread. Returns on its own kernel thread, outside of the simulation, which may do nothing but end.
pub fn end() {
    set_counting(false);
    let me = ME.get();
    let context = scheduler().threads[me].context;
    scheduler().end_thread(me);
    let next = scheduler().choose();
    ME.set(NO_THREAD);
    ENDED.store(me, SeqCst);
    switch(context, next);
}
