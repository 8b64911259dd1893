//! Stack and thread-locals of a simulated thread, and the switch to another one.
//!
//! Switching threads in the kernel would take most of the time. Therefore all simulated threads run on the first kernel thread: a
//! switch exchanges the stack and the register (`fs`) for thread-locals. The kernel thread of each simulated thread only lends these
//! two. It gets them back at the end.

use std::arch::x86_64::__cpuid_count;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::SeqCst};

use super::kernel::kernel;

#[derive(Default)]
pub struct Context {
    /// The saved stack pointer while another thread runs.
    stack: AtomicUsize,
    fs: AtomicUsize,
    /// 1 once the kernel thread has lent its stack.
    lent: AtomicU32,
    /// 1 once the kernel thread may use its stack again, to end.
    returned: AtomicU32,
}

static HAS_WRFSBASE: AtomicBool = AtomicBool::new(false);

std::arch::global_asm!(
    // (save: *mut stack, stack, fs): saves the stack pointer of this thread and continues another one.
    ".globl sim_switch",
    "sim_switch:",
    "push rbp",
    "push rbx",
    "push r12",
    "push r13",
    "push r14",
    "push r15",
    "mov [rdi], rsp",
    "mov rsp, rsi",
    "cmp byte ptr [rip + {has_wrfsbase}], 0",
    "je 3f",
    "wrfsbase rdx",
    "jmp 4f",
    // Valgrind lacks that instruction: arch_prctl(ARCH_SET_FS, fs)
    "3:",
    "mov eax, 158",
    "mov edi, 0x1002",
    "mov rsi, rdx",
    "syscall",
    "4:",
    "pop r15",
    "pop r14",
    "pop r13",
    "pop r12",
    "pop rbx",
    "pop rbp",
    "ret",
    // (save: *mut stack, lent, returned): waits in the kernel, without using the stack, until `returned` is set. Meanwhile
    // `sim_switch` to the saved stack pointer returns from here.
    ".globl sim_lend",
    "sim_lend:",
    "push rbp",
    "push rbx",
    "push r12",
    "push r13",
    "push r14",
    "push r15",
    "mov [rdi], rsp",
    "mov r12, rdi",
    "mov r13, rdx",
    "mov dword ptr [rsi], 1",
    "2:",
    // futex(returned, FUTEX_WAIT_PRIVATE, 0, no timeout)
    "mov eax, 202",
    "mov rdi, r13",
    "mov esi, 128",
    "xor edx, edx",
    "xor r10d, r10d",
    "syscall",
    "cmp dword ptr [r13], 0",
    "je 2b",
    "mov rsp, [r12]",
    "pop r15",
    "pop r14",
    "pop r13",
    "pop r12",
    "pop rbx",
    "pop rbp",
    "ret",
    has_wrfsbase = sym HAS_WRFSBASE,
);

unsafe extern "C" {
    fn sim_switch(save: *const AtomicUsize, stack: usize, fs: usize);
    fn sim_lend(save: *const AtomicUsize, lent: *const AtomicU32, returned: *const AtomicU32);
}

impl Context {
    /// For a thread that will be created. Never freed, since a killed thread may still refer to it.
    pub fn create() -> &'static Context {
        Box::leak(Box::default())
    }

    /// For the calling thread, which already runs.
    pub fn of_caller() -> &'static Context {
        HAS_WRFSBASE.store(__cpuid_count(7, 0).ebx & 1 != 0, SeqCst);
        let context = Self::create();
        context.save_fs();
        context
    }

    fn save_fs(&self) {
        let fs: usize;
        // SAFETY: only reads the first word of the thread's control block, which is the block's address.
        unsafe { std::arch::asm!("mov {}, fs:0", out(reg) fs) };
        self.fs.store(fs, SeqCst);
    }

    /// Lends stack and thread-locals of the calling kernel thread. Returns on the first kernel thread, when the simulated thread runs
    /// for the first time.
    pub fn lend(&self) {
        self.save_fs();
        // SAFETY: the three places live for ever, and nothing runs on this stack before `stack` is saved.
        unsafe { sim_lend(&self.stack, &self.lent, &self.returned) };
    }

    pub fn is_lent(&self) -> bool {
        self.lent.load(SeqCst) == 1
    }

    /// Returns the stack to the kernel thread, which then ends.
    pub fn give_back(&self) {
        self.returned.store(1, SeqCst);
        // SAFETY: wakes the thread that waits in `sim_lend`.
        unsafe { kernel(libc::SYS_futex, [self.returned.as_ptr() as usize, 129, 1, 0, 0, 0]) };
    }

    /// Saves this context, which must be that of the calling thread, and continues `next`.
    ///
    /// # Safety
    /// `next` waits in `sim_switch` or `sim_lend`.
    pub unsafe fn switch_to(&self, next: &Context) {
        sim_switch(&self.stack, next.stack.load(SeqCst), next.fs.load(SeqCst));
    }
}
