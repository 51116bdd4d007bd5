//! Streaming decompression in bounded memory. Every decoder reads all members or frames of its
//! input, and fails on trailing garbage and on input that ends inside a member.

use std::io::{self, BufRead, Cursor, Read};

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use liblzma::{
    bufread::XzDecoder,
    stream::{CONCATENATED, Stream},
};
use lz4_flex::frame::FrameDecoder;

use super::{
    Codec,
    hadoop::{BlockCodec, BlockReader},
};

/// Memory limit of the xz decoder. `xz -9` needs 65 MiB.
const MAX_XZ_MEMORY: u64 = 256 << 20;
/// Base 2 logarithm of the largest Zstandard window. `zstd --long` and `--ultra -22` need 27.
const MAX_ZSTD_WINDOW_LOG: u32 = 28;

/// The magic bytes of an LZ4 frame.
pub(crate) const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// The magic bytes of a legacy LZ4 frame, which has no end mark.
pub(crate) const LZ4_LEGACY_MAGIC: [u8; 4] = [0x02, 0x21, 0x4c, 0x18];

/// A buffered stream of bytes.
pub(crate) type Source = Box<dyn BufRead>;

/// Whether `bytes` start with a skippable frame, which LZ4 and Zstandard define alike.
pub(crate) fn is_skippable_frame(bytes: &[u8]) -> bool {
    matches!(bytes, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}

/// Returns a reader of the decompressed `source`.
pub(crate) fn decoder(codec: Codec, source: Source) -> io::Result<Box<dyn Read>> {
    Ok(match codec {
        Codec::Gzip => Box::new(MultiGzDecoder::new(source)),
        Codec::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(source)),
        Codec::Zstd => {
            let mut decoder = zstd::Decoder::with_buffer(source)?;
            decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
        Codec::Xz => {
            let stream = Stream::new_stream_decoder(MAX_XZ_MEMORY, CONCATENATED)?;
            Box::new(XzDecoder::new_stream(source, stream))
        }
        Codec::Lz4 => Box::new(Lz4Frames(next_lz4_frame(source)?)),
        Codec::Snappy => Box::new(snap::read::FrameDecoder::new(source)),
        Codec::Deflate => Box::new(ZlibStreams(ZlibDecoder::new(source))),
        Codec::HadoopLz4 => Box::new(BlockReader::new(BlockCodec::Lz4, source)),
        Codec::HadoopSnappy => Box::new(BlockReader::new(BlockCodec::Snappy, source)),
    })
}

/// Decodes concatenated zlib streams.
struct ZlibStreams(ZlibDecoder<Source>);

impl Read for ZlibStreams {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.0.read(buffer)?;
            if length > 0 || buffer.is_empty() || self.0.get_mut().fill_buf()?.is_empty() {
                return Ok(length);
            }
            let source = self.0.reset(Box::new(io::empty()));
            *self.0.get_mut() = source;
        }
    }
}

/// Decodes concatenated LZ4 frames. Holds `None` after the last frame.
struct Lz4Frames(Option<FrameDecoder<Lz4FrameInput>>);

impl Read for Lz4Frames {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(frame) = &mut self.0 {
            let length = frame.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            if let Some(frame) = self.0.take() {
                self.0 = next_lz4_frame(frame.into_inner().bytes.into_inner().1)?;
            }
        }
        Ok(0)
    }
}

/// Starts decoding the next frame that is not skippable. Returns `None` at the end of `source`.
fn next_lz4_frame(mut source: Source) -> io::Result<Option<FrameDecoder<Lz4FrameInput>>> {
    while !source.fill_buf()?.is_empty() {
        let mut magic = [0; 4];
        source.read_exact(&mut magic)?;
        if !is_skippable_frame(&magic) {
            let bytes = Cursor::new(magic).chain(source);
            let input = Lz4FrameInput { bytes, has_end_mark: magic != LZ4_LEGACY_MAGIC };
            return Ok(Some(FrameDecoder::new(input)));
        }
        let mut length = [0; 4];
        source.read_exact(&mut length)?;
        let length = u64::from(u32::from_le_bytes(length));
        if io::copy(&mut source.by_ref().take(length), &mut io::sink())? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(None)
}

/// The input of one LZ4 frame. `lz4_flex` accepts a frame that ends between two blocks, so this
/// reader reports the missing end mark.
struct Lz4FrameInput {
    bytes: io::Chain<Cursor<[u8; 4]>, Source>,
    has_end_mark: bool,
}

impl Read for Lz4FrameInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.bytes.read(buffer)? {
            0 if self.has_end_mark && !buffer.is_empty() => {
                Err(io::Error::other("the file ends inside a frame"))
            }
            length => Ok(length),
        }
    }
}
