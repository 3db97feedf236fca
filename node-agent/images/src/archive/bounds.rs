//! Limits that protect against decompression bombs and malformed archives. Every limit is far above what real images
//! need.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

/// The absolute limit on an archive's uncompressed size. Registries accept compressed layers of up to 52 GB.
const UNPACKED_BYTES_MAX: u64 = 256 << 30;
/// The uncompressed size that every archive may have, whatever its compressed size.
const UNPACKED_BYTES_ALWAYS_ALLOWED: u64 = 16 << 30;
/// The maximum compression ratio of larger archives. gzip reaches about 1000 on zeros and about 5 on programs.
const COMPRESSION_RATIO_MAX: u64 = 200;
/// The maximum number of entries in a layer.
pub(crate) const ENTRIES_MAX: u64 = 10_000_000;
/// The maximum directory depth of an entry.
pub(crate) const DEPTH_MAX: usize = 256;
/// The limit on all data between the contents of two files: long names, PAX records, sparse file maps, and unused
/// content of directory and link entries. Go's archive/tar allows 1 MiB for each of these.
const HEADERS_BYTES_MAX: u64 = 4 << 20;
/// The limit on the padding after the end of an archive.
const PADDING_BYTES_MAX: u64 = 64 << 20;

/// Counts the bytes read from an archive. The counters are shared with the [`Metered`] reader, which the archive parser
/// owns.
#[derive(Clone)]
pub(crate) struct Meter {
    /// The bytes that may still be read before the next entry's content, or `None` while that content is being read.
    headers_left: Rc<Cell<Option<u64>>>,
    total_bytes_left: Rc<Cell<u64>>,
    total_bytes_max: u64,
}

/// A reader that fails when a limit of its [`Meter`] is exceeded.
pub(crate) struct Metered<R> {
    inner: R,
    meter: Meter,
}

impl Meter {
    /// Creates a meter for an archive of at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            headers_left: Rc::new(Cell::new(None)),
            total_bytes_left: Rc::new(Cell::new(bytes_max)),
            total_bytes_max: bytes_max,
        }
    }

    pub(crate) fn wrap<R: Read>(&self, inner: R) -> Metered<R> {
        Metered {
            inner,
            meter: self.clone(),
        }
    }

    /// Returns the next entry and limits the size of its headers, which the parser reads into memory. Unread content of
    /// the previous entry counts towards that limit.
    pub(crate) fn next<T>(&self, entries: &mut impl Iterator<Item = T>) -> Option<T> {
        self.headers_left.set(Some(HEADERS_BYTES_MAX));
        let entry = entries.next();
        self.headers_left.set(None);
        entry
    }

    fn record_read(&self, bytes: u64) -> io::Result<()> {
        let too_large = |text: String| Err(io::Error::new(io::ErrorKind::InvalidData, text));
        if let Some(left) = self.headers_left.get() {
            let Some(left) = left.checked_sub(bytes) else {
                return too_large(format!(
                    "an entry's header is larger than {} MiB",
                    HEADERS_BYTES_MAX >> 20
                ));
            };
            self.headers_left.set(Some(left));
        }
        let Some(left) = self.total_bytes_left.get().checked_sub(bytes) else {
            return too_large(format!(
                "the uncompressed archive is larger than {} GiB",
                self.total_bytes_max >> 30
            ));
        };
        self.total_bytes_left.set(left);
        Ok(())
    }
}

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.meter.record_read(count as u64)?;
        Ok(count)
    }
}

/// Returns the maximum uncompressed size of an archive whose compressed size is `packed` bytes.
pub(crate) fn unpacked_bytes_max(packed: u64) -> u64 {
    packed
        .saturating_mul(COMPRESSION_RATIO_MAX)
        .clamp(UNPACKED_BYTES_ALWAYS_ALLOWED, UNPACKED_BYTES_MAX)
}

/// Reads and discards the padding after the end of an archive.
///
/// # Errors
/// Returns the reader's error, or `InvalidData` if more than [`PADDING_BYTES_MAX`] bytes follow.
pub(crate) fn read_padding(rest: impl Read) -> io::Result<()> {
    let mut rest = rest.take(PADDING_BYTES_MAX + 1);
    match io::copy(&mut rest, &mut io::sink())? {
        0..=PADDING_BYTES_MAX => Ok(()),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "more than {} MiB of data after the end of the archive",
                PADDING_BYTES_MAX >> 20
            ),
        )),
    }
}

/// Truncates an entry name for use in messages. A name can be as long as a header.
pub(crate) fn display_name(name: &[u8]) -> String {
    const BYTES: usize = 255;
    match name.get(..BYTES) {
        Some(start) if name.len() > BYTES => format!("{}...", String::from_utf8_lossy(start)),
        _ => String::from_utf8_lossy(name).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_size_and_total_size_have_separate_limits() {
        let meter = Meter::new(10 << 20);
        let mut reader = meter.wrap(io::repeat(0));
        let mut content = vec![0; 5 << 20];
        reader.read_exact(&mut content).unwrap();
        let mut entries = std::iter::once_with(|| reader.read_exact(&mut content));
        let error = meter.next(&mut entries).unwrap().unwrap_err();
        assert_eq!(error.to_string(), "an entry's header is larger than 4 MiB");
        let meter = Meter::new(1 << 30);
        let error = io::copy(&mut meter.wrap(io::repeat(0)), &mut io::sink()).unwrap_err();
        assert_eq!(error.to_string(), "the uncompressed archive is larger than 1 GiB");
    }

    #[test]
    fn large_archives_may_unpack_to_more() {
        const GIB: u64 = 1 << 30;
        for (packed, unpacked) in [
            (0, 16),
            (GIB / 100, 16),
            (GIB / 2, 100),
            (50 * GIB, 256),
            (u64::MAX, 256),
        ] {
            assert_eq!(unpacked_bytes_max(packed), unpacked * GIB, "{packed}");
        }
    }

    #[test]
    fn padding_is_limited() {
        assert!(read_padding(&[0; 10_240][..]).is_ok());
        assert!(
            read_padding(io::repeat(0))
                .unwrap_err()
                .to_string()
                .contains("after the end of the archive")
        );
    }

    #[test]
    fn long_names_are_truncated() {
        assert_eq!(display_name(b"etc/passwd"), "etc/passwd");
        assert_eq!(display_name(&[b'a'; 1 << 20]).len(), 258);
    }
}
