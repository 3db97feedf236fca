//! Compression of layers: gzip, zstd or none. The format is detected from the first bytes, because media types are
//! unreliable.

use std::io::{self, BufRead, BufReader, Read, Write};

/// The compression format of a layer blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// An uncompressed archive.
    None,
    #[default]
    Gzip,
    Zstd,
}

impl Compression {
    /// Detects the format from the first bytes of a stream.
    pub fn sniff(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            // A skippable frame. Tools that index zstd layers put one first.
            [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            _ => Self::None,
        }
    }

    /// Returns the media type of an OCI layer in this format.
    pub fn oci_media_type(self) -> &'static str {
        match self {
            Self::None => "application/vnd.oci.image.layer.v1.tar",
            Self::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
            Self::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
        }
    }
}

/// Returns a reader for the uncompressed content of a stream.
///
/// # Errors
/// Fails if the first bytes cannot be read or the decoder cannot be created.
pub(crate) fn decompress<'a>(stream: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut stream = BufReader::with_capacity(1 << 17, stream);
    Ok(match Compression::sniff(stream.fill_buf()?) {
        Compression::Gzip => Box::new(BufReader::with_capacity(
            1 << 17,
            flate2::bufread::MultiGzDecoder::new(stream),
        )),
        // The decoder allocates the window size that the stream requests, and rejects more than 128 MiB.
        Compression::Zstd => Box::new(zstd::stream::read::Decoder::with_buffer(stream)?),
        Compression::None => Box::new(stream),
    })
}

/// Like [`decompress`], but for an archive in an `ADD` instruction, which may also use xz or bzip2. Layers may not,
/// because an xz stream determines how much memory its decoder allocates.
pub(crate) fn decompress_added(file: std::fs::File) -> io::Result<Box<dyn Read>> {
    let mut stream = BufReader::new(file);
    match stream.fill_buf()? {
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Ok(Box::new(lzma_rust2::XzReader::new(stream, true))),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41, ..] => Ok(Box::new(bzip2::bufread::MultiBzDecoder::new(stream))),
        _ => decompress(stream),
    }
}

/// A compressing writer. Call `finish` to get the inner writer back.
#[expect(clippy::large_enum_variant, reason = "there is one per layer, and it is not moved")]
pub(crate) enum Compressor<W: Write> {
    Plain(W),
    Gzip(flate2::write::GzEncoder<W>),
    Zstd(Box<zstd::stream::write::Encoder<'static, W>>),
}

impl<W: Write> Compressor<W> {
    pub(crate) fn new(inner: W, compression: Compression) -> io::Result<Self> {
        Ok(match compression {
            Compression::None => Self::Plain(inner),
            // The header has no file name and no timestamp, so equal content gives equal bytes.
            Compression::Gzip => Self::Gzip(flate2::write::GzEncoder::new(inner, flate2::Compression::fast())),
            Compression::Zstd => Self::Zstd(Box::new(zstd::stream::write::Encoder::new(inner, 3)?)),
        })
    }

    pub(crate) fn finish(self) -> io::Result<W> {
        match self {
            Self::Plain(mut inner) => {
                inner.flush()?;
                Ok(inner)
            }
            Self::Gzip(encoder) => encoder.finish(),
            Self::Zstd(encoder) => encoder.finish(),
        }
    }
}

impl<W: Write> Write for Compressor<W> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(inner) => inner.write(buffer),
            Self::Gzip(encoder) => encoder.write(buffer),
            Self::Zstd(encoder) => encoder.write(buffer),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(inner) => inner.flush(),
            Self::Gzip(encoder) => encoder.flush(),
            Self::Zstd(encoder) => encoder.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_format_is_detected_and_decompressed() {
        let text = b"the quick brown fox ".repeat(1000);
        for compression in [Compression::None, Compression::Gzip, Compression::Zstd] {
            let mut writer = Compressor::new(Vec::new(), compression).unwrap();
            writer.write_all(&text).unwrap();
            let packed = writer.finish().unwrap();
            assert_eq!(Compression::sniff(&packed), compression);
            let mut plain = Vec::new();
            decompress(&packed[..]).unwrap().read_to_end(&mut plain).unwrap();
            assert_eq!(plain, text, "{compression:?}");
        }
        let mut wide = zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap();
        wide.window_log(28).unwrap();
        wide.write_all(&text).unwrap();
        let wide = wide.finish().unwrap();
        assert!(
            decompress(&wide[..]).unwrap().read_to_end(&mut Vec::new()).is_err(),
            "a window of 256 MiB is refused"
        );
        let mut twice = Vec::new();
        for part in [&b"one "[..], b"two"] {
            let mut writer = Compressor::new(Vec::new(), Compression::Gzip).unwrap();
            writer.write_all(part).unwrap();
            twice.extend(writer.finish().unwrap());
        }
        let mut plain = String::new();
        decompress(&twice[..]).unwrap().read_to_string(&mut plain).unwrap();
        assert_eq!(plain, "one two", "several gzip members are one stream");
    }
}
