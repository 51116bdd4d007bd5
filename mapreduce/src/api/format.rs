//! Input formats define records and their type in the mapper. Output formats define the separators
//! in the job's output.

use crate::{data::input::record::RecordFormat, error::Error};

/// Defines how the input is divided into records, and the type that the mapper receives.
pub trait InputFormat: 'static {
    /// The record type that the mapper receives.
    type Ref<'a>: Copy;

    /// The record format. `None` uses the submitted format, which defaults to lines.
    fn rule() -> Option<RecordFormat>;

    /// Parses a record.
    ///
    /// # Errors
    /// [`Error::Job`] if the record is malformed.
    fn read(bytes: &[u8]) -> Result<Self::Ref<'_>, Error>;
}

/// Records as bytes, without their terminators. Records are lines unless the job is submitted with
/// another format.
#[derive(Clone, Copy, Debug)]
pub struct Lines;

impl InputFormat for Lines {
    type Ref<'a> = &'a [u8];

    fn rule() -> Option<RecordFormat> {
        None
    }

    fn read(bytes: &[u8]) -> Result<&[u8], Error> {
        Ok(bytes)
    }
}

/// UTF-8 lines. A line with invalid UTF-8 is a bad record.
#[derive(Clone, Copy, Debug)]
pub struct TextLines;

impl InputFormat for TextLines {
    type Ref<'a> = &'a str;

    fn rule() -> Option<RecordFormat> {
        Some(RecordFormat::Lines)
    }

    fn read(bytes: &[u8]) -> Result<&str, Error> {
        std::str::from_utf8(bytes).map_err(|_| Error::Job("the line is not valid UTF-8".to_owned()))
    }
}

/// Lines of the form key, tab, value. A line without a tab is a key with an empty value.
#[derive(Clone, Copy, Debug)]
pub struct KeyValueLines;

impl InputFormat for KeyValueLines {
    type Ref<'a> = (&'a [u8], &'a [u8]);

    fn rule() -> Option<RecordFormat> {
        Some(RecordFormat::Lines)
    }

    fn read(bytes: &[u8]) -> Result<(&[u8], &[u8]), Error> {
        let tab = memchr::memchr(b'\t', bytes);
        Ok(tab.map_or((bytes, &[][..]), |tab| (&bytes[..tab], &bytes[tab + 1..])))
    }
}

/// Records of `N` bytes.
#[derive(Clone, Copy, Debug)]
pub struct Fixed<const N: usize>;

impl<const N: usize> InputFormat for Fixed<N> {
    type Ref<'a> = &'a [u8; N];

    fn rule() -> Option<RecordFormat> {
        Some(RecordFormat::Fixed(N as u64))
    }

    fn read(bytes: &[u8]) -> Result<&[u8; N], Error> {
        let short = |_| Error::Job(format!("the record has {} bytes instead of {N}", bytes.len()));
        bytes.try_into().map_err(short)
    }
}

/// Each file is one record.
#[derive(Clone, Copy, Debug)]
pub struct WholeFile;

impl InputFormat for WholeFile {
    type Ref<'a> = &'a [u8];

    fn rule() -> Option<RecordFormat> {
        Some(RecordFormat::Whole)
    }

    fn read(bytes: &[u8]) -> Result<&[u8], Error> {
        Ok(bytes)
    }
}

/// The separators written between the keys, values and records of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputFormat {
    /// Written between key and value, unless the value is empty.
    pub separator: &'static [u8],
    /// Written after each record.
    pub end: &'static [u8],
}

impl OutputFormat {
    /// Lines: key, tab, value.
    pub const LINES: Self = Self { separator: b"\t", end: b"\n" };
    /// Keys and values concatenated without separators.
    pub const RECORDS: Self = Self { separator: b"", end: b"" };
    /// Like [`Self::LINES`], but NUL-terminated, for tools such as `xargs -0`.
    pub const NUL_SEPARATED: Self = Self { separator: b"\t", end: b"\0" };

    /// The byte strings that make up one output record.
    pub(crate) fn record<'a>(&self, key: &'a [u8], value: &'a [u8]) -> [&'a [u8]; 4] {
        let separator = if value.is_empty() { b"" } else { self.separator };
        [key, separator, value, self.end]
    }
}
