//! Detects corruption that RocksDB does not report. RocksDB acts on the type and length of a manifest or WAL record
//! before it verifies the checksum. If the type is that of a recycled log, it rereads the same header forever. If the
//! length extends past the end of the file, it assumes an incomplete write and opens without that record and all later
//! ones, which may reference the table that stores the vote.
//!
//! `Spec:` RocksDB, `db/log_format.h`, and `ReadPhysicalRecord` in `db/log_reader.cc`.

use std::fs;
use std::path::Path;

use crate::damage::corruption_message;

/// The log block size. A record never crosses a block boundary.
const BLOCK_BYTES: usize = 32 << 10;

/// Checks the record headers of the database in `directory` before it is opened. Unreadable files are left for RocksDB
/// to report.
///
/// # Errors
/// Returns a message that names the corrupt file and says what to do.
pub(crate) fn check(directory: &Path) -> Result<(), String> {
    let manifest = fs::read_to_string(directory.join("CURRENT")).map(|name| directory.join(name.trim()));
    let files = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    for path in files
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .chain(manifest)
    {
        if let Some(field) = fs::read(&path)
            .unwrap_or_default()
            .chunks(BLOCK_BYTES)
            .find_map(invalid_field)
        {
            return Err(corruption_message(&format!(
                "a record of {} has an invalid {field}",
                path.display()
            )));
        }
    }
    Ok(())
}

fn invalid_field(mut block: &[u8]) -> Option<&'static str> {
    loop {
        let (&[checksum @ .., low, high, kind], rest) = block.split_first_chunk::<7>()?;
        if matches!(kind, 5..=8 | 11 | 131) {
            return Some("type");
        }
        let Some(next) = rest.get(usize::from(u16::from_le_bytes([low, high]))..) else {
            // If a prefix matches the checksum, the record is complete and its length is corrupt. Otherwise it is an
            // incomplete write.
            let mut sums = checksums(std::iter::once(&kind).chain(rest));
            return sums.any(|sum| sum.to_le_bytes() == checksum).then_some("length");
        };
        block = next;
    }
}

/// Returns the masked CRC-32C of each prefix of `bytes`.
fn checksums<'a>(bytes: impl Iterator<Item = &'a u8>) -> impl Iterator<Item = u32> {
    bytes.scan(u32::MAX, |crc, byte| {
        *crc = (0..8).fold(*crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78));
        Some((!*crc).rotate_right(15).wrapping_add(0xa282_ead8))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_truncated_at_any_offset_is_not_corruption() {
        let directory = tempfile::tempdir().unwrap();
        drop(rocksdb::DB::open_default(directory.path()).unwrap());
        let name = fs::read_to_string(directory.path().join("CURRENT")).unwrap();
        let manifest = fs::read(directory.path().join(name.trim())).unwrap();
        for end in 0..=manifest.len() {
            assert_eq!(invalid_field(&manifest[..end]), None, "{end}");
        }
    }
}
