//! What `unruly` and `service3` share: a look for what another instance left in memory, which leaves a mark for the next.

const MARK: u8 = 0xA5;
const PAGE_BYTES: usize = 64 * 1024;
const PAGES: usize = 64;
const STATIC_BYTES: usize = 4096;

/// In the initial memory, and filled from the component's data.
static mut FILLED: [u8; STATIC_BYTES] = [1; STATIC_BYTES];
/// In the initial memory, and taken to be zero.
static mut ZEROED: [u8; STATIC_BYTES] = [0; STATIC_BYTES];

/// How many bytes are not as a new instance has them, of each static and of pages that are added now.
pub fn look() -> String {
    let added = (core::arch::wasm32::memory_grow(0, PAGES) * PAGE_BYTES) as *mut u8;
    // Nothing else uses the statics, and the pages were just added: they are ours, and nobody else's.
    let (filled, zeroed, added) = unsafe {
        (
            mark((&raw mut FILLED).cast(), STATIC_BYTES, 1),
            mark((&raw mut ZEROED).cast(), STATIC_BYTES, 0),
            mark(added, PAGES * PAGE_BYTES, 0),
        )
    };
    format!("{filled} filled, {zeroed} zeroed, {added} added\n")
}

/// Marks so many bytes, which must be the caller's alone, and counts those that were not `fresh`.
unsafe fn mark(start: *mut u8, bytes: usize, fresh: u8) -> usize {
    let mut seen = 0;
    for i in 0..bytes {
        unsafe {
            let byte = start.add(i);
            seen += usize::from(byte.read_volatile() != fresh);
            byte.write_volatile(MARK);
        }
    }
    seen
}
