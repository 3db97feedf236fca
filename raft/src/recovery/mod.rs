//! Backups, and the two ways to bring back a lost cluster: from a backup, or from a surviving member.

pub mod backup;
pub mod recover;
pub mod restore;
