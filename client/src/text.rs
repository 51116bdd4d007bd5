//! Reads the small texts that people write or paste: configurations, tokens and passwords.

use std::io::{self, Read};

/// A larger file was named by mistake, and is not read to its end.
const MAX_BYTES: u64 = 1 << 20;

/// Reads UTF-8, or UTF-16 with a byte order mark.
///
/// # Errors
/// If `source` fails, has more than 1 MiB, or is no such text. The error quotes nothing of it.
pub fn read_text(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_BYTES {
        return Err(io::Error::other("it is larger than 1 MiB"));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        return Err(io::Error::other("it is not UTF-8 text: save it as UTF-8"));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_decoded_whole_or_refused() {
        for same in [
            &b"a\xc3\xa9"[..],
            b"\xef\xbb\xbfa\xc3\xa9",
            b"\xff\xfea\0\xe9\0",
            b"\xfe\xff\0a\0\xe9",
        ] {
            assert_eq!(read_text(same).unwrap(), "a\u{e9}");
        }
        for invalid in [&b"# caf\xe9"[..], b"a\0b\0", b"\xff\xfea", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(read_text(invalid).unwrap_err().to_string().contains("save it as UTF-8"));
        }
        assert_eq!(read_text(io::repeat(b'a').take(MAX_BYTES)).unwrap().len() as u64, MAX_BYTES);
        assert!(read_text(io::repeat(b'a')).unwrap_err().to_string().contains("1 MiB"));
    }
}
