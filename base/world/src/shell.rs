//! Formats the commands that messages suggest.

use std::{ffi::OsStr, path::Path};

/// A path or a name as one word of a shell command, which no program takes for an option. It has
/// neither a control character nor a backtick, which ends a command in a message.
pub fn quoted(word: &(impl AsRef<OsStr> + ?Sized)) -> String {
    let word = word.as_ref();
    let bytes = word.as_encoded_bytes();
    if bytes.starts_with(b"-") {
        return quoted(&Path::new(".").join(word));
    }
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:".contains(c);
    match word.to_str().filter(|text| !text.contains(|c: char| c.is_control() || c == '`')) {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => format!("$'{}'", bytes.escape_ascii()).replace('`', r"\x60"),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn word_names_the_path_and_is_printable() {
        let table: [(&[u8], &str); 7] = [
            (b"", "''"),
            (b"`a`", r"$'\x60a\x60'"),
            (b"a/b.c", "a/b.c"),
            (b"it's", r"'it'\''s'"),
            (b"-d", "./-d"),
            (b"n\xff'", r"$'n\xff\''"),
            (b"\x1b[2J\n", r"$'\x1b[2J\n'"),
        ];
        for (path, word) in table {
            assert_eq!(quoted(Path::new(OsStr::from_bytes(path))), word);
        }
    }
}
