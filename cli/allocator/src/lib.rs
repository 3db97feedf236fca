//! The program's global allocator: mimalloc, with a way to make every thread release the memory that it no longer uses.
//!
//! In mimalloc each thread owns its pages. A block that another thread frees is reclaimed only when the owner allocates
//! from the same page again, or calls `mi_collect`. After a burst of work, a mostly idle thread would therefore keep
//! its pages indefinitely.
//!
//! This is a crate of its own because the allocator's entry points are compiled where the allocator is declared, and
//! the development profile builds the program's crate without optimisation.

#![expect(unsafe_code, reason = "the allocator interface is unsafe by definition")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};

use mimalloc::MiMalloc;

/// Allocations below this size do not check for a pending collection. They are the great majority, and must stay cheap.
const CHECKED_BYTES_MIN: usize = 256;

/// The alignment of `max_align_t` on x86-64 and arm64.
const MALLOC_ALIGNMENT: usize = 16;

/// The number of collections that have been requested.
static REQUESTED: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The value of [`REQUESTED`] at this thread's last collection. It has no destructor, so it is usable while the
    /// thread exits.
    static COLLECTED: Cell<u32> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Makes each thread release its empty pages during its next large allocation. No thread is woken up.
pub fn request_collection() {
    REQUESTED.fetch_add(1, Ordering::Relaxed);
}

fn collect_if_requested() {
    let requested = REQUESTED.load(Ordering::Relaxed);
    if COLLECTED.replace(requested) != requested {
        // SAFETY: It takes no pointer, touches only freed memory, and is not called from within mimalloc.
        unsafe { libmimalloc_sys::mi_collect(false) }
    }
}

/// Returns whether every block of this size has this alignment, as the C standard requires of `malloc`. mimalloc's
/// functions for aligned blocks are slower, and some of their blocks are larger than necessary.
fn is_aligned_anyway(size: usize, alignment: usize) -> bool {
    alignment <= MALLOC_ALIGNMENT && alignment <= size
}

struct Allocator;

// SAFETY: Each method gets its block from mimalloc, with at least the requested size and alignment.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() >= CHECKED_BYTES_MIN {
            collect_if_requested();
        }
        if is_aligned_anyway(layout.size(), layout.align()) {
            // SAFETY: It takes no pointer, and the block has the required alignment.
            return unsafe { libmimalloc_sys::mi_malloc(layout.size()) }.cast();
        }
        // SAFETY: The caller upholds the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: The caller upholds the same contract.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if is_aligned_anyway(new_size, layout.align()) {
            // SAFETY: The caller guarantees that the block is from this allocator, and the new one is aligned too.
            return unsafe { libmimalloc_sys::mi_realloc(pointer.cast(), new_size) }.cast();
        }
        // SAFETY: The caller upholds the same contract.
        unsafe { MiMalloc.realloc(pointer, layout, new_size) }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn blocks_have_their_alignment_also_after_they_grow() {
        #[derive(Clone)]
        #[repr(align(64))]
        struct Wide(#[expect(dead_code, reason = "only its size matters")] u8);
        fn check<T: Clone>(value: &T) {
            let mut lists = [Vec::new(), Vec::new(), Vec::new()];
            for length in 1..3000 {
                for list in &mut lists {
                    list.reserve_exact(1);
                    list.push(value.clone());
                    assert!(black_box(list.as_ptr()).is_aligned(), "{length}");
                    let copy = list.clone();
                    assert!(black_box(copy.as_ptr()).is_aligned(), "{length}");
                }
            }
        }
        check(&1_u64);
        check(&1_u128);
        check(&Wide(1));
    }

    #[test]
    fn a_thread_collects_during_its_next_large_allocation() {
        let before = COLLECTED.get();
        request_collection();
        drop(black_box(vec![1_u8; CHECKED_BYTES_MIN - 1]));
        assert_eq!(COLLECTED.get(), before);
        drop(black_box(vec![1_u8; CHECKED_BYTES_MIN]));
        assert_eq!(COLLECTED.get(), before + 1);
    }
}
