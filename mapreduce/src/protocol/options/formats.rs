//! The Hadoop properties that select output compression and `NLineInputFormat`.

use std::num::NonZeroU64;

use super::{RawOptions, usage};
use crate::{
    data::codec::Codec,
    error::Error,
    protocol::spec::{JobSpec, Program},
};

impl RawOptions {
    /// Adds the settings for input and output formats to `spec`.
    pub(super) fn apply_formats(&self, mut spec: JobSpec) -> Result<JobSpec, Error> {
        if let Some(codec) = self.output_codec()? {
            spec = spec.with_output_codec(codec);
        }
        if self.input_format.as_deref().map(class_name) != Some("NLineInputFormat") {
            return Ok(spec);
        }
        let names =
            ["mapreduce.input.lineinputformat.linespermap", "mapred.line.input.format.linespermap"];
        let lines = self.number(&names)?.unwrap_or(NonZeroU64::MIN);
        // Hadoop omits the key by default only for `TextInputFormat`.
        if let Program::Streaming(programs) = &mut spec.program {
            programs.with_offset = !self.flag(&["stream.map.input.ignoreKey"], false);
        }
        Ok(spec.with_lines_per_map(lines))
    }

    fn output_codec(&self) -> Result<Option<Codec>, Error> {
        let class = self.get(&[
            "mapreduce.output.fileoutputformat.compress.codec",
            "mapred.output.compression.codec",
        ]);
        let names = ["mapreduce.output.fileoutputformat.compress", "mapred.output.compress"];
        if !self.flag(&names, false) {
            return Ok(None);
        }
        Ok(Some(match class.map(class_name) {
            // Hadoop's default is deflate, but programs rely on the gzip output of version 4.
            None | Some("GzipCodec" | "DefaultCodec") => Codec::Gzip,
            Some("DeflateCodec") => Codec::Deflate,
            Some("BZip2Codec") => Codec::Bzip2,
            Some("ZStandardCodec") => Codec::Zstd,
            Some("Lz4Codec") => Codec::HadoopLz4,
            Some("SnappyCodec") => Codec::HadoopSnappy,
            Some("XZCodec") => Codec::Xz,
            Some(other) => {
                return Err(usage(format_args!(
                    "unsupported codec {other}; use GzipCodec, DeflateCodec, BZip2Codec, \
                     ZStandardCodec, Lz4Codec, SnappyCodec or XZCodec"
                )));
            }
        }))
    }
}

/// A Java class name without its package.
pub(super) fn class_name(class: &str) -> &str {
    class.trim().rsplit('.').next().unwrap_or(class)
}
