//! The compression formats of job input and output.

pub(crate) mod decode;
pub(crate) mod encode;
mod hadoop;
pub(crate) mod lz4;
mod members;

/// A compression format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// gzip (`.gz`).
    Gzip,
    /// bzip2 (`.bz2`), the only format that map tasks can split.
    Bzip2,
    /// Zstandard (`.zst`).
    Zstd,
    /// xz (`.xz`).
    Xz,
    /// The LZ4 frame format of the `lz4` program (`.lz4`).
    Lz4,
    /// The Snappy framing format (`.sz`).
    Snappy,
    /// zlib streams, as Hadoop writes them (`.deflate`).
    Deflate,
    /// LZ4 in Hadoop's block format (`.lz4`).
    HadoopLz4,
    /// Snappy in Hadoop's block format (`.snappy`).
    HadoopSnappy,
}

impl Codec {
    /// All codecs.
    pub const ALL: &[Self] = &[
        Self::Gzip,
        Self::Bzip2,
        Self::Zstd,
        Self::Xz,
        Self::Lz4,
        Self::Snappy,
        Self::Deflate,
        Self::HadoopLz4,
        Self::HadoopSnappy,
    ];

    /// The name on the command line, in job specs and in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Bzip2 => "bzip2",
            Self::Zstd => "zstd",
            Self::Xz => "xz",
            Self::Lz4 => "lz4",
            Self::Snappy => "snappy",
            Self::Deflate => "deflate",
            Self::HadoopLz4 => "hadoop-lz4",
            Self::HadoopSnappy => "hadoop-snappy",
        }
    }

    /// The codec with this [`name`](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|codec| codec.name() == name)
    }

    /// The file name extension, including its dot.
    #[must_use]
    pub fn extension(self) -> &'static str {
        match self {
            Self::Gzip => ".gz",
            Self::Bzip2 => ".bz2",
            Self::Zstd => ".zst",
            Self::Xz => ".xz",
            Self::Lz4 | Self::HadoopLz4 => ".lz4",
            Self::Snappy => ".sz",
            Self::Deflate => ".deflate",
            Self::HadoopSnappy => ".snappy",
        }
    }

    /// The codec that the extension of `path` names, in any letter case. `.lz4` gives
    /// [`Self::HadoopLz4`], because LZ4 frames are recognized by their magic bytes.
    pub(crate) fn from_path(path: &str) -> Option<Self> {
        let extension = &path[path.rfind('.')?..];
        let matches = |codec: &Self| codec.extension().eq_ignore_ascii_case(extension);
        Self::ALL.iter().copied().filter(|codec| *codec != Self::Lz4).find(matches)
    }
}
