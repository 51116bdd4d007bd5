//! The properties that select output compression, the limit on records and the input class.

use std::num::NonZeroU64;

use super::{RawOptions, usage};
use crate::{
    data::{codec::Codec, input::limit::MAX_RECORD_PROPERTY},
    error::Error,
    protocol::{spec::JobSpec, streaming::InputClass},
};

impl RawOptions {
    pub(super) fn input_class(&self) -> InputClass {
        match self.input_format.as_deref().map(class_name) {
            None => InputClass::Unspecified,
            Some("CombineTextInputFormat") => InputClass::CombineText,
            Some("CsvInputFormat" | "CSVInputFormat") => InputClass::Csv,
            Some(_) => InputClass::Other,
        }
    }

    /// Whether the mapper reads each line's offset by default. Hadoop omits it only for
    /// `TextInputFormat`. The short name of `CombineTextInputFormat` is not Hadoop's.
    pub(super) fn passes_offset(&self) -> bool {
        let class = self.input_format.as_deref().unwrap_or_default();
        let is_of_hadoop = class.trim().starts_with("org.apache.hadoop.");
        class_name(class) == "NLineInputFormat"
            || is_of_hadoop && self.input_class() == InputClass::CombineText
    }

    /// Adds the settings for input and output formats to `spec`.
    pub(super) fn apply_formats(&self, mut spec: JobSpec) -> Result<JobSpec, Error> {
        if let Some(codec) = self.output_codec()? {
            spec = spec.with_output_codec(codec);
        }
        if let Some(bytes) = self.size(MAX_RECORD_PROPERTY, 1)? {
            spec = spec.with_max_record_bytes(bytes);
        }
        if self.input_format.as_deref().map(class_name) != Some("NLineInputFormat") {
            return Ok(spec);
        }
        let name = "mapreduce.input.lineinputformat.linespermap";
        let lines = self.number(name)?.unwrap_or(NonZeroU64::MIN);
        Ok(spec.with_lines_per_map(lines))
    }

    fn output_codec(&self) -> Result<Option<Codec>, Error> {
        let class = self.get("mapreduce.output.fileoutputformat.compress.codec");
        let name = "mapreduce.output.fileoutputformat.compress";
        if !self.flag(name, false)? {
            return Ok(None);
        }
        Ok(Some(match class.map(class_name) {
            // Hadoop's default is deflate, which few other programs read.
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
