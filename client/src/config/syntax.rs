//! Parses a configuration file as editors save it: with any line ends, and with the artifacts of text
//! that was copied from a web page or a document.

use serde::de::DeserializeOwned;

/// Each quoted number costs one more pass of the parser.
const MAX_QUOTED_NUMBERS: usize = 1000;
/// An error message quotes at most this many characters of a line.
const MAX_EXCERPT_CHARS: usize = 100;

/// Parses the contents of a file. The error names the line and the reason.
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let mut text = plain_toml(text);
    for _ in 0..MAX_QUOTED_NUMBERS {
        match toml::from_str(&text) {
            Ok(value) => return Ok(value),
            Err(error) if unquote(&mut text, &error) => {}
            Err(error) => return Err(describe(&text, &error)),
        }
    }
    Err("it has too many numbers in quotes: remove the quotes".to_owned())
}

/// The contents of a file without the artifacts of editors. Valid TOML is never rewritten.
#[must_use]
pub fn plain_toml(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    if text.parse::<toml::Table>().is_ok() { text } else { repair(&text) }
}

/// Removes comments and Markdown fences, and replaces typographic spaces and quotes outside
/// strings. Line numbers stay the same.
fn repair(text: &str) -> String {
    let mut repaired = String::new();
    for line in text.lines() {
        if !line.trim_start().starts_with("```") {
            repaired += &repair_line(line);
        }
        repaired.push('\n');
    }
    repaired
}

fn repair_line(line: &str) -> String {
    const DOUBLE: &[char] = &['"', '\u{201c}', '\u{201d}', '\u{201e}'];
    const SINGLE: &[char] = &['\'', '\u{2018}', '\u{2019}'];
    let mut repaired = String::new();
    // Inside a string: the characters that may close it, the first of which is its ASCII quote.
    let mut closers: &[char] = &[];
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        if let Some(&quote) = closers.first() {
            if closers.contains(&character) {
                closers = &[];
                repaired.push(quote);
            } else {
                repaired.push(character);
                if character == '\\' && quote == '"' {
                    repaired.extend(characters.next());
                }
            }
        } else if let Some(quotes) = [DOUBLE, SINGLE].into_iter().find(|q| q.contains(&character)) {
            closers = if character.is_ascii() { &quotes[..1] } else { quotes };
            repaired.push(quotes[0]);
        } else if character == '#' {
            break;
        } else if character.is_whitespace() || matches!(character, '\u{200b}' | '\u{feff}') {
            repaired.push(' ');
        } else {
            repaired.push(character);
        }
    }
    repaired
}

/// If `error` is about a number or a boolean in quotes, removes the quotes and returns true.
fn unquote(text: &mut String, error: &toml::de::Error) -> bool {
    let Some(span) = error.span() else { return false };
    let Some(value) = text.get(span.clone()) else { return false };
    let bare = value.trim_matches(['"', '\'']).trim().to_owned();
    let is_scalar = bare.parse::<i64>().is_ok() || bare.parse::<bool>().is_ok();
    let applies = error.message().starts_with("invalid type: string") && is_scalar && bare != value;
    if applies {
        text.replace_range(span, &bare);
    }
    applies
}

fn describe(text: &str, error: &toml::de::Error) -> String {
    let reason = error.message().trim().replace("field", "key");
    let start = error.span().filter(|span| span.end > 0).map(|span| span.start);
    // A key that is missing from the top level has no position.
    let start = start.filter(|start| *start > 0 || !reason.starts_with("missing key"));
    let Some(before) = start.and_then(|start| text.get(..start)) else { return reason };
    let index = before.matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default().trim();
    let visible = line.chars().filter(|character| !character.is_control());
    let excerpt: String = visible.take(MAX_EXCERPT_CHARS).collect();
    let value = line.split_once('=').map_or("", |(_, value)| value.trim());
    let is_bare_word = value.starts_with(|first: char| !"\"'[{".contains(first));
    let is_syntax_error = text.parse::<toml::Table>().is_err() && !reason.contains("duplicate");
    let hint = if is_syntax_error && is_bare_word && value.parse::<toml::Value>().is_err() {
        "; text, and a number with a unit, must be in quotes"
    } else {
        ""
    };
    format!("line {} (`{excerpt}`): {reason}{hint}", index + 1)
}
