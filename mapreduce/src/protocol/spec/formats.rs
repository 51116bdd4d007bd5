//! The settings of a job spec that select input and output formats.
//!
//! [`JobSpec`] cannot get new fields without breaking its users, so the settings are stored among
//! the job's properties.

use std::num::NonZeroU64;

use super::JobSpec;
use crate::{
    data::{
        codec::Codec,
        input::{
            csv::HEADER_RECORDS,
            limit::{DEFAULT_MAX_RECORD_BYTES, HIGHEST_MAX_RECORD_BYTES, MAX_RECORD_PROPERTY},
            options::ReadOptions,
            record::RecordFormat,
        },
    },
    error::Error,
    protocol::streaming::{InputClass, encoding::Encoding},
};

/// The [`Codec::name`] of the output. Overrides [`JobSpec::gzip`].
const OUTPUT_CODEC: &str = "plumeria.output.codec";
/// `true` if input files are not decoded.
const RAW_INPUT: &str = "plumeria.input.raw";
/// The number of lines in each split.
const LINES_PER_MAP: &str = "plumeria.input.linespermap";

impl JobSpec {
    /// Compresses the output parts with `codec`, and gives them its extension.
    #[must_use]
    pub fn with_output_codec(mut self, codec: Codec) -> Self {
        self.gzip = codec == Codec::Gzip;
        if self.gzip {
            self.properties.remove(OUTPUT_CODEC);
        } else {
            self.properties.insert(OUTPUT_CODEC.to_owned(), codec.name().to_owned());
        }
        self
    }

    /// Parses the bytes of input files as they are: no file is decompressed, transcoded or refused
    /// for its format.
    #[must_use]
    pub fn with_raw_input(mut self) -> Self {
        self.properties.insert(RAW_INPUT.to_owned(), true.to_string());
        self
    }

    /// Gives each map task `lines` lines of one file, like Hadoop's `NLineInputFormat`. The
    /// submitter reads all input to find the lines.
    #[must_use]
    pub fn with_lines_per_map(mut self, lines: NonZeroU64) -> Self {
        self.properties.insert(LINES_PER_MAP.to_owned(), lines.to_string());
        self
    }

    /// Fails the job at once if an input record, or a record that a streaming program writes, is
    /// longer than `bytes`. The default is 1 GiB, and the highest limit 2000 MiB.
    #[must_use]
    pub fn with_max_record_bytes(mut self, bytes: u64) -> Self {
        self.properties.insert(MAX_RECORD_PROPERTY.to_owned(), bytes.to_string());
        self
    }

    pub(crate) fn max_record_bytes(&self) -> usize {
        let given = self.properties.get(MAX_RECORD_PROPERTY).and_then(|bytes| bytes.parse().ok());
        given.unwrap_or(DEFAULT_MAX_RECORD_BYTES)
    }

    pub(crate) fn output_codec(&self) -> Option<Codec> {
        let named = self.properties.get(OUTPUT_CODEC).and_then(|name| Codec::from_name(name));
        named.or(self.gzip.then_some(Codec::Gzip))
    }

    pub(crate) fn lines_per_map(&self) -> Option<NonZeroU64> {
        self.properties.get(LINES_PER_MAP)?.parse().ok()
    }

    pub(crate) fn is_csv(&self) -> bool {
        self.streaming().is_some_and(|program| program.input_class == InputClass::Csv)
    }

    pub(crate) fn header_records(&self) -> Option<u64> {
        self.properties.get(HEADER_RECORDS)?.parse().ok()
    }

    /// Whether tables may have a header that only a whole file gives to the mapper.
    pub(crate) fn keeps_tables_whole(&self) -> bool {
        self.streaming().is_some_and(|program| match program.input_class {
            InputClass::Unspecified => true,
            InputClass::CombineText => self.header_records() != Some(0),
            InputClass::Csv | InputClass::Other => false,
        })
    }

    pub(crate) fn read_options(&self) -> ReadOptions {
        ReadOptions {
            record_format: self.records.clone(),
            raw: self.properties.get(RAW_INPUT).is_some_and(|value| value == "true"),
            line_ranges: self.lines_per_map().is_some(),
            is_csv: self.is_csv(),
            header_records: self.header_records(),
            max_record_bytes: self.max_record_bytes(),
        }
    }

    /// Validates the settings, which users can also set directly as properties.
    pub(super) fn check_formats(&self) -> Result<(), Error> {
        if let Some(program) = self.streaming().filter(|_| self.is_csv())
            && (self.records != RecordFormat::Lines
                || self.lines_per_map().is_some()
                || program.with_offset
                || program.encodings.map_input != Encoding::Text)
        {
            return Err(Error::Spec(
                "CsvInputFormat passes the rows on as they are: remove the settings for a record \
                 delimiter, lines per map, offsets as keys or binary input"
                    .to_owned(),
            ));
        }
        let check = |key: &str, is_valid: &dyn Fn(&str) -> bool, expected: &str| match self
            .properties
            .get(key)
        {
            Some(value) if !is_valid(value) => {
                Err(Error::Spec(format!("{key}={value}: expected {expected}")))
            }
            _ => Ok(()),
        };
        let names: Vec<_> = Codec::ALL.iter().map(|codec| codec.name()).collect();
        let codecs = format!("one of {}", names.join(", "));
        check(OUTPUT_CODEC, &|name| Codec::from_name(name).is_some(), &codecs)?;
        check(RAW_INPUT, &|value| value.parse::<bool>().is_ok(), "true or false")?;
        check(HEADER_RECORDS, &|_| self.header_records().is_some(), "a number of records")?;
        let is_limit = |value: &str| {
            value.parse().is_ok_and(|bytes: usize| (1..=HIGHEST_MAX_RECORD_BYTES).contains(&bytes))
        };
        check(MAX_RECORD_PROPERTY, &is_limit, "a size from 1 byte to 2000 MiB")?;
        let is_valid = self.lines_per_map().is_some() && self.records == RecordFormat::Lines;
        check(LINES_PER_MAP, &|_| is_valid, "a positive number, and lines as records")
    }
}
