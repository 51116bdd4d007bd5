//! Streaming compression of job output.

use std::io::{self, Write};

use flate2::write::{GzEncoder, ZlibEncoder};
use liblzma::write::XzEncoder;
use lz4_flex::frame::{BlockSize, FrameInfo};

use super::{
    Codec,
    hadoop::{self, BlockCodec},
};

/// The xz preset. Preset 3 needs 32 MiB per task, a third of what the default preset needs.
const XZ_PRESET: u32 = 3;

/// Compresses one file.
pub(crate) struct Encoder(Box<dyn BufferedEncoder>);

/// An encoder that collects its output in a vector.
trait BufferedEncoder: Write + Send {
    fn output(&mut self) -> &mut Vec<u8>;
    fn into_output(self: Box<Self>) -> io::Result<Vec<u8>>;
}

impl Encoder {
    pub(crate) fn new(codec: Codec) -> io::Result<Self> {
        let output = Vec::new();
        Ok(Self(match codec {
            Codec::Gzip => Box::new(GzEncoder::new(output, flate2::Compression::default())),
            Codec::Deflate => Box::new(ZlibEncoder::new(output, flate2::Compression::default())),
            Codec::Bzip2 => {
                Box::new(bzip2::write::BzEncoder::new(output, bzip2::Compression::best()))
            }
            Codec::Zstd => {
                let mut encoder = zstd::Encoder::new(output, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Box::new(encoder)
            }
            Codec::Xz => Box::new(XzEncoder::new(output, XZ_PRESET)),
            Codec::Lz4 => {
                let frame = FrameInfo::new().block_size(BlockSize::Max256KB).content_checksum(true);
                Box::new(lz4_flex::frame::FrameEncoder::with_frame_info(frame, output))
            }
            Codec::Snappy => Box::new(snap::write::FrameEncoder::new(output)),
            Codec::HadoopLz4 => Box::new(HadoopEncoder { codec: BlockCodec::Lz4, output }),
            Codec::HadoopSnappy => Box::new(HadoopEncoder { codec: BlockCodec::Snappy, output }),
        }))
    }

    /// Compresses `data` and returns the output that is ready.
    pub(crate) fn compress(&mut self, data: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(data)?;
        Ok(std::mem::take(self.0.output()))
    }

    /// Ends the file and returns the remaining output.
    pub(crate) fn finish(self) -> io::Result<Vec<u8>> {
        self.0.into_output()
    }
}

/// Implements [`BufferedEncoder`] for library encoders that have `get_mut` and `finish`.
macro_rules! buffered_encoder {
    ($($encoder:ty),+) => {$(
        impl BufferedEncoder for $encoder {
            fn output(&mut self) -> &mut Vec<u8> {
                self.get_mut()
            }

            fn into_output(self: Box<Self>) -> io::Result<Vec<u8>> {
                let output = self.finish()?;
                Ok(output)
            }
        }
    )+};
}

buffered_encoder!(
    GzEncoder<Vec<u8>>,
    ZlibEncoder<Vec<u8>>,
    bzip2::write::BzEncoder<Vec<u8>>,
    zstd::Encoder<'static, Vec<u8>>,
    XzEncoder<Vec<u8>>,
    lz4_flex::frame::FrameEncoder<Vec<u8>>
);

impl BufferedEncoder for snap::write::FrameEncoder<Vec<u8>> {
    fn output(&mut self) -> &mut Vec<u8> {
        self.get_mut()
    }

    fn into_output(self: Box<Self>) -> io::Result<Vec<u8>> {
        self.into_inner().map_err(|error| error.into_error())
    }
}

struct HadoopEncoder {
    codec: BlockCodec,
    output: Vec<u8>,
}

impl Write for HadoopEncoder {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        hadoop::write_blocks(self.codec, data, &mut self.output).map(|()| data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl BufferedEncoder for HadoopEncoder {
    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    fn into_output(self: Box<Self>) -> io::Result<Vec<u8>> {
        Ok(self.output)
    }
}
