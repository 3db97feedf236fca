//! Sparse files in PAX archives, which store only the data between the holes. Spec: GNU tar's manual, "Storing Sparse
//! Files", formats 0.0, 0.1 and 1.0. The `tar` crate itself handles the older GNU format.

use std::io::{self, Read};

use tar::Entry;

/// The maximum number of data segments in a file. Go's archive/tar limits the map to 1 MiB, which holds fewer.
const SEGMENTS_MAX: u64 = 1 << 18;
const BLOCK_BYTES: u64 = 512;

/// A sparse file, as described by an entry's PAX records.
pub(crate) struct Sparse {
    /// The real file name. The name in the entry's header is a placeholder.
    pub(crate) name: Option<Vec<u8>>,
    /// The file size, including holes.
    pub(crate) size: u64,
    /// Alternating offsets and lengths, or `None` if the map precedes the content (format 1.0).
    map: Option<Vec<u64>>,
}

impl Sparse {
    /// Reads an entry's sparse file records. Returns `None` for an ordinary entry.
    pub(crate) fn from_entry(entry: &mut Entry<'_, impl Read>) -> io::Result<Option<Self>> {
        let Some(records) = entry.pax_extensions()? else {
            return Ok(None);
        };
        let (mut name, mut size, mut map, mut major) = (None, None, Vec::new(), 0);
        for record in records {
            let record = record?;
            let value = record.value_bytes();
            match record.key_bytes().strip_prefix(b"GNU.sparse.") {
                Some(b"name") => name = Some(value.to_vec()),
                Some(b"size" | b"realsize") => size = Some(parse_number(value)?),
                Some(b"major") => major = parse_number(value)?,
                Some(b"offset" | b"numbytes") => map.push(parse_number(value)?),
                Some(b"map") if !value.is_empty() => {
                    map = value
                        .split(|byte| *byte == b',')
                        .map(parse_number)
                        .collect::<io::Result<_>>()?
                }
                _ => {}
            }
        }
        match (size, major) {
            (None, _) => Ok(None),
            (Some(size), 0 | 1) => Ok(Some(Self {
                name,
                size,
                map: (major == 0).then_some(map),
            })),
            (Some(_), _) => Err(invalid("has an unknown format")),
        }
    }

    /// Returns the offset and length of each data segment, in the order in which they follow in `content`.
    pub(crate) fn segments(&self, content: &mut impl Read) -> io::Result<Vec<(u64, u64)>> {
        let map = match &self.map {
            Some(map) => map.clone(),
            None => read_leading_map(content)?,
        };
        let mut segments = Vec::new();
        let mut end = 0;
        for part in map.chunks(2) {
            let &[offset, length] = part else {
                return Err(invalid("has an offset without a length"));
            };
            let segment_end = offset
                .checked_add(length)
                .filter(|next| offset >= end && *next <= self.size);
            end = segment_end.ok_or_else(|| invalid("has parts that overlap or lie beyond its end"))?;
            segments.push((offset, length));
        }
        Ok(segments)
    }
}

/// Reads the map that precedes the content: a segment count, then twice that many numbers, one per line, padded to
/// whole blocks.
fn read_leading_map(content: &mut impl Read) -> io::Result<Vec<u64>> {
    let mut bytes = 0_u64;
    let mut read_number_line = || {
        let mut digits = Vec::new();
        loop {
            let mut byte = [0];
            content.read_exact(&mut byte)?;
            bytes += 1;
            // A `u64` has at most 20 digits.
            if byte == *b"\n" || digits.len() > 20 {
                return parse_number(&digits);
            }
            digits.extend(byte);
        }
    };
    let count = read_number_line()?;
    if count > SEGMENTS_MAX {
        return Err(invalid("has too many parts"));
    }
    let map = (0..2 * count).map(|_| read_number_line()).collect::<io::Result<_>>()?;
    io::copy(
        &mut content.take(bytes.next_multiple_of(BLOCK_BYTES) - bytes),
        &mut io::sink(),
    )?;
    Ok(map)
}

fn parse_number(text: &[u8]) -> io::Result<u64> {
    std::str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| invalid("has an invalid number in its map"))
}

pub(crate) fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a sparse file {problem}"))
}
