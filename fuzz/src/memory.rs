//! Bounds a parser's memory. libFuzzer's `-malloc_limit_mb` needs a sanitizer, and its RSS limit misses untouched pages.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Buffers, and the 1 MiB that serde may reserve for each of several nested sequences.
const BASE_BYTES: usize = 8 << 20;
/// Two or three bytes can encode a structure of several hundred.
const BYTES_PER_INPUT_BYTE: usize = 512;

static USED: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: both methods pass their arguments to the system allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let before = USED.fetch_add(layout.size(), Relaxed);
        PEAK.fetch_max(before.saturating_add(layout.size()), Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Panics if `parse` holds more memory at any moment than the length of its input justifies.
pub fn bounded<T>(input: &[u8], parse: impl FnOnce() -> T) -> T {
    let before = USED.load(Relaxed);
    PEAK.store(before, Relaxed);
    let parsed = parse();
    let (used, len) = (PEAK.load(Relaxed) - before, input.len());
    assert!(
        used <= BASE_BYTES + BYTES_PER_INPUT_BYTE * len,
        "an input of {len} bytes took {used} bytes of memory"
    );
    parsed
}
