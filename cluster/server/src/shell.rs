//! Formats the commands that messages suggest.

use std::path::Path;

/// A path as a word of a shell command, which no program takes for an option.
pub fn quoted(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    if bytes.starts_with(b"-") {
        return quoted(&Path::new(".").join(path));
    }
    match path.to_str().filter(|text| !text.contains(char::is_control)) {
        Some(text) if text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c)) => {
            text.to_owned()
        }
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => format!("$'{}'", bytes.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

    use super::*;

    #[test]
    fn word_names_the_path_and_is_printable() {
        let table: [(&[u8], &str); 5] = [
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
