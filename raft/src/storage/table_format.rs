//! The format of RocksDB's table files. It is set explicitly, because a newer RocksDB may have a newer default. Earlier
//! releases could then read neither this member's snapshots and backups nor, after a rollback, its directory.

/// The `format_version` of block-based tables. Raising it needs a new version in [`crate::format`].
const FORMAT_VERSION: i32 = 7;

/// Returns the table options from which every column family starts.
pub(crate) fn table_options() -> rocksdb::BlockBasedOptions {
    let mut tables = rocksdb::BlockBasedOptions::default();
    tables.set_format_version(FORMAT_VERSION);
    tables.set_checksum_type(rocksdb::ChecksumType::XXH3);
    tables
}
