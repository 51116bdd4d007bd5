//! Replaces the characters that a terminal would execute with visible escapes.

use std::fmt::Write as _;

/// Escapes the control characters in `text`, except for line feeds and tabs.
pub(crate) fn text(text: &str) -> String {
    escape(text, |c| matches!(c, '\n' | '\t'))
}

/// Escapes all control characters, so that a name cannot break the line or the table that it is in.
pub fn printable(text: &str) -> String {
    escape(text, |_| false)
}

fn escape(text: &str, is_kept: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && !is_kept(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes the control characters that JSON allows inside strings. The value stays the same.
pub(crate) fn json(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && c > ' ' {
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    const HOSTILE: &str = "\u{e9}\x1b[2J\u{9b}\x7f\r\t\n";

    #[test]
    fn text_keeps_only_line_feeds_and_tabs() {
        assert_eq!(super::text(HOSTILE), "\u{e9}\\u{1b}[2J\\u{9b}\\u{7f}\\r\t\n");
        assert!(!super::printable(HOSTILE).contains(char::is_control));
    }

    #[test]
    fn json_keeps_its_value() {
        let value = serde_json::json!({ HOSTILE: HOSTILE });
        let escaped = super::json(&value.to_string());
        assert!(!escaped.contains(char::is_control), "{escaped}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }
}
