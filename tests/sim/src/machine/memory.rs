//! An allocator whose addresses only depend on the order of the requests. Some lock implementations choose a queue by address, so
//! that other addresses could change which thread runs next.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::UnsafeCell;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};

use super::meter::{ALLOCATED_BYTES, ALLOCATIONS};

/// Linux does not use this part of the address space.
const BASE: usize = 0x1000_0000_0000;
/// Only used pages take physical memory. More would be a leak.
const BYTES_MAX: usize = 64 << 30;
const BLOCK_BYTES_MIN: usize = 16;
/// Number of block sizes between two powers of two.
const STEPS: usize = 4;
const CLASSES: usize = STEPS * usize::BITS as usize;

pub struct Memory(UnsafeCell<Blocks>);

struct Blocks {
    /// The address of the next new block; 0 before the first.
    next: usize,
    /// The first free block of each size. It contains the address of the next one.
    free: [usize; CLASSES],
}

/// Locked for a few instructions at a time.
static IS_LOCKED: AtomicBool = AtomicBool::new(false);

// SAFETY: only the thread that has set `IS_LOCKED` uses the blocks.
unsafe impl Sync for Memory {}

impl Memory {
    pub const fn new() -> Self {
        Self(UnsafeCell::new(Blocks { next: 0, free: [0; CLASSES] }))
    }

    fn with_blocks<T>(&self, work: impl FnOnce(&mut Blocks) -> T) -> T {
        while IS_LOCKED.swap(true, Ordering::Acquire) {
            std::hint::spin_loop();
        }
        // SAFETY: no other thread got past the loop.
        let result = work(unsafe { &mut *self.0.get() });
        IS_LOCKED.store(false, Ordering::Release);
        result
    }
}

/// The size of the block for a request, and the index of that size. A block is aligned to the greatest power of two that divides
/// its size.
fn class_of(layout: Layout) -> (usize, usize) {
    let mut bytes = layout.size().max(BLOCK_BYTES_MIN);
    if layout.align() > BLOCK_BYTES_MIN {
        bytes = bytes.max(layout.align()).next_power_of_two();
    }
    let power = (bytes - 1).ilog2() as usize;
    let step = ((1 << power) / STEPS).max(BLOCK_BYTES_MIN);
    let bytes = bytes.next_multiple_of(step);
    let steps = (bytes - (1 << power)) / step;
    (bytes, power * STEPS + steps % STEPS + usize::from(steps == STEPS) * STEPS)
}

impl Blocks {
    unsafe fn take(&mut self, (bytes, class): (usize, usize)) -> *mut u8 {
        let free = self.free[class];
        if free != 0 {
            self.free[class] = *(free as *const usize);
            return free as *mut u8;
        }
        if self.next == 0 {
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let kind =
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_FIXED_NOREPLACE;
            if libc::mmap(BASE as *mut libc::c_void, BYTES_MAX, access, kind, -1, 0) as usize != BASE {
                return null_mut();
            }
            self.next = BASE;
        }
        let start = self.next.next_multiple_of(1 << bytes.trailing_zeros());
        if start + bytes > BASE + BYTES_MAX {
            return null_mut();
        }
        self.next = start + bytes;
        start as *mut u8
    }
}

// SAFETY: a block is not handed out again before it is freed, and has the size and alignment of `class_of`.
unsafe impl GlobalAlloc for Memory {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.add(1);
        ALLOCATED_BYTES.add(layout.size());
        let class = class_of(layout);
        self.with_blocks(|blocks| unsafe { blocks.take(class) })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let (_, class) = class_of(layout);
        self.with_blocks(|blocks| {
            // SAFETY: the caller no longer uses the block, which is large enough for an address.
            unsafe { *block.cast::<usize>() = blocks.free[class] };
            blocks.free[class] = block as usize;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// They waste at most a quarter, and every size has one index.
    #[test]
    fn blocks_are_large_enough() {
        let mut sizes = std::collections::BTreeMap::new();
        for size in 0..10_000 {
            for align in [1, 8, 16, 64, 4096] {
                let (bytes, class) = class_of(Layout::from_size_align(size, align).expect("valid"));
                assert!(bytes >= size.max(1) && class < CLASSES, "{size} {align}");
                assert!(align <= BLOCK_BYTES_MIN || 1 << bytes.trailing_zeros() >= align, "{size} {align}");
                assert!(align > 16 || bytes <= (size + size / 4).max(64), "{size}: {bytes}");
                assert_eq!(*sizes.entry(class).or_insert(bytes), bytes, "{size} {align}");
            }
        }
    }
}
