//! A lossless mapping between file names, which are arbitrary bytes, and strings.
//!
//! A byte that is not part of valid UTF-8 becomes one of the last 128 code points, U+10FF80 to
//! U+10FFFF, which are private-use characters and noncharacters. If a name contains such a code
//! point itself, each of its four bytes is escaped. All other text stays unchanged.

use std::borrow::Cow;

/// The escape of a byte is this code point plus the byte.
const ESCAPE_BASE: u32 = 0x10_ff00;

/// The byte that `character` stands for, if the character is an escape.
fn escaped_byte(character: char) -> Option<u8> {
    let byte = u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok()?;
    (!byte.is_ascii()).then_some(byte)
}

fn has_escapes(text: &str) -> bool {
    !text.is_ascii() && text.chars().any(|character| escaped_byte(character).is_some())
}

/// Converts a name or path to a string that the functions of this module accept.
#[must_use]
pub fn escape(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !has_escapes(text)
    {
        return Cow::Borrowed(text);
    }
    let escape_byte = |byte: &u8| char::from_u32(ESCAPE_BASE + u32::from(*byte));
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if escaped_byte(character).is_some() {
                let mut buffer = [0; 4];
                character.encode_utf8(&mut buffer);
                text.extend(buffer.iter().filter_map(escape_byte));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().filter_map(escape_byte));
    }
    Cow::Owned(text)
}

/// Reverses [`escape`].
#[must_use]
pub fn unescape(text: &str) -> Cow<'_, [u8]> {
    if !has_escapes(text) {
        return Cow::Borrowed(text.as_bytes());
    }
    let mut bytes = Vec::new();
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Cow::Owned(bytes)
}

/// Formats the result of [`escape`] for a message, with escaped bytes written like `\xe9`.
#[must_use]
pub fn display(text: &str) -> String {
    let mut shown = String::new();
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => shown.extend(byte.escape_ascii().map(char::from)),
            None if character.is_control() => shown.extend(character.escape_default()),
            None => shown.push(character),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::{display, escape, unescape};

    #[test]
    fn escaping_is_lossless() {
        let reserved = "a\u{10ffe9}".as_bytes();
        for name in [&b"plain"[..], "caf\u{e9}".as_bytes(), b"caf\xe9", b"\xf4\x8f\xbe", reserved] {
            assert_eq!(unescape(&escape(name)), name);
        }
        assert_eq!(escape("caf\u{e9}".as_bytes()), "caf\u{e9}");
        assert_eq!(display(&escape(b"caf\xe9\n")), "caf\\xe9\\n");
    }
}
