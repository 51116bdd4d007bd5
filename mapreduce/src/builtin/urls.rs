//! URL access counts (MapReduce, OSDI'04, section 2.3), from web server logs whose lines start like
//! the Common Log Format.

use super::frequency::Tokenizer;
use crate::{data::input::text::TextNeeds, error::Error};

/// The URL of `... "METHOD URL PROTOCOL" ...`.
fn url(line: &[u8]) -> Option<&[u8]> {
    let open = memchr::memchr(b'"', line)?;
    let request = &line[open + 1..];
    let request = &request[..memchr::memchr(b'"', request)?];
    let url = request.split(|byte| *byte == b' ').nth(1)?;
    Some(url).filter(|url| !url.is_empty())
}

/// Extracts the request URL from a log line.
pub(super) enum Urls {}

impl Tokenizer for Urls {
    const FOUND_COUNTER: (&'static str, &'static str) = ("urls", "requests");
    const UNMATCHED_COUNTER: Option<&'static str> = Some("other lines");
    const NEEDS: TextNeeds = TextNeeds::Bytes;

    fn find(line: &[u8], take: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        url(line).map_or(Ok(()), take)
    }
}

#[cfg(test)]
mod tests {
    use super::url;

    #[test]
    fn url_is_second_word_of_request() {
        let line =
            br#"10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] "GET /a?b=1 HTTP/1.0" 200 23 "/ref""#;
        assert_eq!(url(line), Some(&b"/a?b=1"[..]));
        for none in [&b"no quotes"[..], b"\"GET", b"\"GET\"", b"\"GET  HTTP/1.0\""] {
            assert_eq!(url(none), None, "{none:?}");
        }
    }
}
