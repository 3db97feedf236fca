//! Reads text files written by users, including files saved with a byte order mark or as UTF-16.

use std::io::{self, Read};
use std::path::Path;

pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(std::fs::File::open(path)?)
}

pub fn read_from(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    trierarch_primitives::text::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
