//! The program's allocator. It has a crate of its own because the way to it is compiled where it is named, and `./trierarch up` builds the
//! program's own crate without optimisation.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
