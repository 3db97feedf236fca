//! Operations on files and directories that containers may have created or must not read.

pub mod private;
pub mod quota;
pub mod resolve;
pub mod trees;
