//! Measures the peak heap use of a function on the calling thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The system allocator, with a counter per thread.
pub(crate) struct Counting;

/// Far beyond what any target may hold.
const HELD_MAX: isize = 2 << 30;

thread_local! {
    static HELD: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn note(bytes: isize) {
    // The counters are already destroyed in an exiting thread.
    let _ = HELD.try_with(|held| {
        held.set(held.get() + bytes);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(held.get())));
    });
}

/// Whether the allocation must fail, so that a runaway parser aborts before it exhausts the machine.
fn runs_away(bytes: usize) -> bool {
    HELD.try_with(Cell::get).is_ok_and(|held| held.saturating_add(signed(bytes)) > HELD_MAX)
}

fn signed(bytes: usize) -> isize {
    isize::try_from(bytes).unwrap_or(isize::MAX)
}

#[expect(unsafe_code, reason = "an allocator is an unsafe trait; each call goes to the system's as it came")]
// SAFETY: every method passes its arguments to `System`, which upholds the contract, and returns its result.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if runs_away(layout.size()) {
            return std::ptr::null_mut();
        }
        note(signed(layout.size()));
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        note(-signed(layout.size()));
        // SAFETY: `at` came from `System` with this layout.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if runs_away(size) {
            return std::ptr::null_mut();
        }
        note(signed(size) - signed(layout.size()));
        // SAFETY: `at` came from `System` with this layout; the caller checks the size.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// The result of `work`, and the most bytes that it held at once.
pub(crate) fn peak_of<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD.get();
    PEAK.set(before);
    let result = work();
    (result, usize::try_from(PEAK.get() - before).unwrap_or(0))
}
