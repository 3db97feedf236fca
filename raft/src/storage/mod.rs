//! A member's disk: the layout of its databases, the detection of damage, and free space.

pub(crate) mod columns;
pub(crate) mod damage;
pub(crate) mod db_headers;
pub(crate) mod disk;
pub(crate) mod disk_reserve;
pub(crate) mod disk_space;
pub(crate) mod erase;
pub(crate) mod keys;
pub(crate) mod table_format;
