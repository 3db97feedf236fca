//! Keeps the disk from filling up: checks of free space, the removal of images, and garbage collection.

pub(crate) mod disk_space;
pub(crate) mod free_space;
pub(crate) mod gc;
pub(crate) mod removal;
pub mod to_remove;
