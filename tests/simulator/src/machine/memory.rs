//! Counts the heap memory of each simulated process. Every allocation has a prefix that names its process.
#![allow(unsafe_code, reason = "an allocator handles raw memory")]

use super::process::Pid;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::null_mut;

/// The number of process ids that are counted. A simulation starts a few hundred processes.
const ACCOUNTS: usize = 4096;
/// The account of the simulator's own memory.
const SIMULATOR: usize = 0;
/// The size and the alignment of a small block are multiples of this.
const SIZE_STEP: usize = 16;
/// The number of sizes that count as small. A seed allocates millions of small blocks, so freed ones are kept for reuse.
const SMALL_SIZES: usize = 256;

thread_local! {
    static ACCOUNT: Cell<usize> = const { Cell::new(SIMULATOR) };
    static BYTES: [Cell<isize>; ACCOUNTS] = const { [const { Cell::new(0) }; ACCOUNTS] };
    /// The last freed block of each small size. Each free block begins with a pointer to the next.
    static FREE: [Cell<*mut u8>; SMALL_SIZES] = const { [const { Cell::new(null_mut()) }; SMALL_SIZES] };
}

fn account_of(pid: Option<Pid>) -> usize {
    pid.map_or(SIMULATOR, |pid| pid.0 as usize % ACCOUNTS)
}

/// Returns the bytes that the process has allocated, and that nobody has freed.
pub(crate) fn used_by(pid: Pid) -> u64 {
    BYTES.with(|bytes| bytes[account_of(Some(pid))].get()) as u64
}

/// Charges the allocations of `run` to the process `pid`, or to no process.
pub(crate) fn charge_to<T>(pid: Option<Pid>, run: impl FnOnce() -> T) -> T {
    let outer = ACCOUNT.replace(account_of(pid));
    let result = run();
    ACCOUNT.set(outer);
    result
}

fn add(account: usize, change: isize) {
    BYTES.with(|bytes| bytes[account].set(bytes[account].get() + change));
}

/// Returns the layout with its prefix, and the size of the prefix.
fn with_prefix(layout: Layout) -> (Layout, usize) {
    Layout::new::<usize>()
        .extend(layout)
        .unwrap_or_else(|_| std::process::abort())
}

/// Returns the index in `FREE`, if a block with this layout is small.
fn free_list_of(layout: Layout) -> Option<usize> {
    Some(layout.size().div_ceil(SIZE_STEP))
        .filter(|steps| *steps < SMALL_SIZES && layout.align() <= SIZE_STEP)
}

/// # Safety
/// The layout's size must not be zero.
unsafe fn allocate_block(layout: Layout) -> *mut u8 {
    // SAFETY: a block in a free list has the list's size, has no owner, and begins with the pointer that `free_block` has written.
    unsafe {
        let Some(list) = free_list_of(layout) else {
            return System.alloc(layout);
        };
        FREE.with(|free| match free[list].get() {
            block if block.is_null() => {
                System.alloc(Layout::from_size_align_unchecked(list * SIZE_STEP, SIZE_STEP))
            }
            block => free[list].replace(block.cast::<*mut u8>().read()),
        })
    }
}

/// # Safety
/// [`allocate_block`] must have returned `block` for `layout`.
unsafe fn free_block(block: *mut u8, layout: Layout) {
    // SAFETY: a small block has the size and the alignment for a pointer.
    unsafe {
        match free_list_of(layout) {
            Some(list) => block
                .cast::<*mut u8>()
                .write(FREE.with(|free| free[list].replace(block))),
            None => System.dealloc(block, layout),
        }
    }
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every pointer that is returned lies one prefix after the start of a block. The prefix keeps the alignment.
// The methods must not be inlined. In their callers, the optimizer assumes that no code reads the bytes before an allocation.
unsafe impl GlobalAlloc for Counting {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (whole, prefix) = with_prefix(layout);
        unsafe {
            let block = allocate_block(whole);
            if block.is_null() {
                return block;
            }
            block.cast::<usize>().write(ACCOUNT.get());
            add(ACCOUNT.get(), layout.size() as isize);
            block.add(prefix)
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (whole, prefix) = with_prefix(layout);
        unsafe {
            let block = pointer.sub(prefix);
            add(block.cast::<usize>().read(), -(layout.size() as isize));
            free_block(block, whole);
        }
    }
}
