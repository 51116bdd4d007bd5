//! Prepares the lines for a built-in job that compares text.

use std::borrow::Cow;

/// What a job needs of its lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextNeeds {
    Bytes,
    /// The same word in another encoding would not match.
    Utf8,
    /// UTF-8 whose white space is ASCII.
    Words,
}

impl TextNeeds {
    /// The line for the mapper; `None` if it must be UTF-8, and is not.
    pub(crate) fn prepare(self, line: &[u8]) -> Option<Cow<'_, [u8]>> {
        if self == Self::Bytes || line.is_ascii() {
            return Some(line.into());
        }
        let text = str::from_utf8(line).ok()?;
        let is_wide_space = |character: char| !character.is_ascii() && character.is_whitespace();
        Some(match self == Self::Words && text.contains(is_wide_space) {
            true => text.replace(is_wide_space, " ").into_bytes().into(),
            false => line.into(),
        })
    }
}
