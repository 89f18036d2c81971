//! Counts the heap memory of each simulated process. Every allocation has a prefix that names its process.
#![allow(unsafe_code, reason = "an allocator handles raw memory")]

use super::process::Pid;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The number of process ids that are counted. A simulation starts a few hundred processes.
const ACCOUNTS: usize = 4096;
/// The account of the simulator's own memory.
const SIMULATOR: usize = 0;

thread_local! {
    static ACCOUNT: Cell<usize> = const { Cell::new(SIMULATOR) };
    static BYTES: [Cell<isize>; ACCOUNTS] = const { [const { Cell::new(0) }; ACCOUNTS] };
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

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every pointer that is returned lies one prefix after the start of a block from `System`. The prefix keeps the alignment.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (whole, prefix) = with_prefix(layout);
        unsafe {
            let block = System.alloc(whole);
            if block.is_null() {
                return block;
            }
            block.cast::<usize>().write(ACCOUNT.get());
            add(ACCOUNT.get(), layout.size() as isize);
            block.add(prefix)
        }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (whole, prefix) = with_prefix(layout);
        unsafe {
            let block = pointer.sub(prefix);
            add(block.cast::<usize>().read(), -(layout.size() as isize));
            System.dealloc(block, whole);
        }
    }
}
