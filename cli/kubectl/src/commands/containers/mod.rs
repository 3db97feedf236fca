//! The commands that connect to running containers.

pub mod copy;
pub mod debug;
mod detach;
pub mod exec;
pub mod logs;
pub mod port_forward;
pub mod port_target;
