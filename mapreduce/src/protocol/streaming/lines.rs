//! Lines as keys and values: cutting what programs write, and making what they read. Pure.

use serde::{Deserialize, Serialize};

use crate::{
    data::input::record::{Cutter, RecordFormat},
    error::Error,
};

/// Where the key of a line ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Format {
    pub(crate) separator: String,
    /// Fields of the key.
    pub(crate) fields: usize,
}

impl Default for Format {
    fn default() -> Self {
        Self { separator: "\t".to_owned(), fields: 1 }
    }
}

impl Format {
    /// The key and the value, which is empty if there is no separator.
    pub(crate) fn split<'a>(&self, line: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let separator = self.separator.as_bytes();
        let mut from = 0;
        for field in 1..=self.fields.max(1) {
            let Some(found) = memchr::memmem::find(&line[from..], separator) else { break };
            let at = from + found;
            from = at + separator.len();
            if field == self.fields.max(1) {
                return (&line[..at], &line[from..]);
            }
        }
        (line, b"")
    }
}

/// A line of key and value. The separator is there for an empty value too, as in Hadoop: programs may rely on it.
pub(crate) fn line<'a>(key: &'a [u8], value: &'a [u8], separator: &'a str) -> [&'a [u8]; 4] {
    [key, separator.as_bytes(), value, b"\n"]
}

/// Cuts what a program writes into lines.
pub(crate) struct Said(Cutter);

impl Said {
    pub(crate) fn new() -> Self {
        Self(Cutter::new(&RecordFormat::Delimited(b"\n".to_vec()), 0, u64::MAX))
    }

    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        emit: &mut impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.0.feed(bytes, &mut |cut| emit(cut.bytes)).map(|_| ())
    }

    pub(crate) fn finish(
        self,
        emit: &mut impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.0.finish(&mut |cut| emit(cut.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::{Format, Said, line};

    fn split<'a>(format: &Format, text: &'a str) -> (&'a str, &'a str) {
        let (key, value) = format.split(text.as_bytes());
        (std::str::from_utf8(key).unwrap(), std::str::from_utf8(value).unwrap())
    }

    #[test]
    fn the_key_goes_up_to_the_first_tab_and_a_line_without_one_has_an_empty_value() {
        let format = Format::default();
        assert_eq!(split(&format, "a\tb\tc"), ("a", "b\tc"));
        assert_eq!(split(&format, "abc"), ("abc", ""));
        assert_eq!(split(&format, "\tb"), ("", "b"));
        assert_eq!(split(&format, "a\t"), ("a", ""));
    }

    #[test]
    fn another_separator_and_more_fields_make_a_longer_key() {
        let format = Format { separator: ".".to_owned(), fields: 4 };
        assert_eq!(split(&format, "11.12.1.2.rest.x"), ("11.12.1.2", "rest.x"));
        assert_eq!(split(&format, "11.12.1"), ("11.12.1", ""));
    }

    #[test]
    fn an_empty_value_has_its_separator() {
        assert_eq!(line(b"k", b"", "=").concat(), b"k=\n");
        assert_eq!(line(b"k", b"v", "=").concat(), b"k=v\n");
    }

    #[test]
    fn the_last_line_needs_no_end() {
        let mut lines = Vec::new();
        let mut said = Said::new();
        let mut take = |line: &[u8]| {
            lines.push(String::from_utf8_lossy(line).into_owned());
            Ok(())
        };
        for bytes in [&b"a\nb"[..], b"c\n\n", b"d"] {
            said.feed(bytes, &mut take).unwrap();
        }
        said.finish(&mut take).unwrap();
        assert_eq!(lines, ["a", "bc", "", "d"]);
    }
}
