//! The program's allocator. It has a crate of its own because the way to it is compiled where it is named, and `./trierarch up` builds the
//! program's own crate without optimisation.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Gives the kernel what is free. By itself mimalloc does that while it is asked for more, so not after a load.
#[expect(unsafe_code, reason = "mimalloc has no safe way to say it")]
pub fn give_back() {
    // SAFETY: it takes no pointer, may be called by any thread, and touches only what was freed.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
