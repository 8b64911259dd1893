//! Creates and joins threads.

use std::ffi::{c_char, c_int, c_void, CStr};

use super::context::Context;
use super::current::{begin, block, end, is_simulated, process, scheduler};
use super::kernel::kernel;
use super::scheduler::{State, SIMULATOR};

type Main = extern "C" fn(*mut c_void) -> *mut c_void;
type Create =
    unsafe extern "C" fn(*mut libc::pthread_t, *const libc::pthread_attr_t, Main, *mut c_void) -> c_int;
type Join = unsafe extern "C" fn(libc::pthread_t, *mut *mut c_void) -> c_int;

/// The function in libc that this module replaces.
///
/// # Safety
/// `F` must be its type.
pub unsafe fn real<F: Copy>(name: &CStr) -> F {
    let found = libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast::<c_char>());
    assert!(!found.is_null() && size_of::<F>() == size_of_val(&found), "{name:?} is in libc");
    std::mem::transmute_copy(&found)
}

struct Start {
    main: Main,
    argument: *mut c_void,
    id: usize,
    context: &'static Context,
}

extern "C" fn run(start: *mut c_void) -> *mut c_void {
    // SAFETY: made by `pthread_create` below for this thread alone.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    begin(start.id, start.context);
    let result = (start.main)(start.argument);
    // Drops thread-locals while the thread still runs.
    // SAFETY: what the end of the thread would call anyway; a second call finds nothing.
    unsafe { real::<extern "C" fn()>(c"__call_tls_dtors")() };
    end();
    result
}

unsafe extern "C" {
    /// The range of the program's own code, defined by the linker.
    static __executable_start: u8;
    static etext: u8;
}

/// Whether Rust started the thread. The first function of a C++ thread is in libstdc++, not in the program.
fn is_rust(main: Main) -> bool {
    (&raw const __executable_start as usize..&raw const etext as usize).contains(&(main as usize))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    out: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    main: Main,
    argument: *mut c_void,
) -> c_int {
    let create: Create = real(c"pthread_create");
    if !is_simulated() {
        return create(out, attributes, main, argument);
    }
    // RocksDB's thread pool serves all nodes, so its threads must not end with one of them.
    let process = if is_rust(main) { process() } else { SIMULATOR };
    let context = Context::create();
    let id = scheduler().threads.len();
    let start = Box::into_raw(Box::new(Start { main, argument, id, context }));
    let error = create(out, attributes, run, start.cast());
    if error != 0 {
        return error;
    }
    while !context.is_lent() {
        kernel(libc::SYS_sched_yield, [0; 6]);
    }
    scheduler().add_thread(context, process, *out);
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(thread: libc::pthread_t, out: *mut *mut c_void) -> c_int {
    if is_simulated() {
        // The last one, since handles are reused.
        let found = scheduler().threads.iter().rposition(|known| known.handle == thread);
        while let Some(id) = found.filter(|id| scheduler().threads[*id].state != State::Ended) {
            block(State::Join { thread: id });
        }
    }
    let join: Join = real(c"pthread_join");
    join(thread, out)
}
