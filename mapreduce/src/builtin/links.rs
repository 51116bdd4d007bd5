//! Reverse web-link graph (MapReduce, OSDI'04, section 2.3): for each link target, the pages that
//! link to it. Pages are HTML files. A link is a quoted `href` value on a single line; other
//! `href` attributes are counted as `unparsed links`.

use memchr::memmem::Finder;

use super::distinct::Distinct;
use crate::{
    api::{Emitter, Job, Lines, Mapper, Raw, Record},
    error::Error,
};

#[derive(Clone)]
struct Map {
    finders: [Finder<'static>; 2],
    links: u64,
    unparsed: u64,
}

/// Parses the text after `href` and returns the quoted target without its fragment.
fn target(text: &[u8]) -> Option<&[u8]> {
    let link = quoted(value(text)?)?;
    let link = &link[..memchr::memchr(b'#', link).unwrap_or(link.len())];
    Some(link.trim_ascii()).filter(|link| !link.is_empty())
}

/// The text after the equals sign of an attribute.
fn value(text: &[u8]) -> Option<&[u8]> {
    Some(text.trim_ascii_start().strip_prefix(b"=")?.trim_ascii_start())
}

fn quoted(text: &[u8]) -> Option<&[u8]> {
    let (quote, rest) = text.split_first().filter(|(quote, _)| matches!(quote, b'"' | b'\''))?;
    Some(&rest[..memchr::memchr(*quote, rest)?])
}

impl Mapper for Map {
    type Input = Lines;
    type Key = Raw;
    type Value = Raw;

    fn map(
        &mut self,
        record: &Record<'_, Lines>,
        out: &mut Emitter<'_, Raw, Raw>,
    ) -> Result<(), Error> {
        for finder in &self.finders {
            for at in finder.find_iter(record.data) {
                let text = &record.data[at + finder.needle().len()..];
                if let Some(target) = target(text) {
                    self.links += 1;
                    out.emit(target, &fs::path::unescape(record.path))?;
                } else if value(text).is_some_and(|value| quoted(value).is_none()) {
                    self.unparsed += 1;
                }
            }
        }
        Ok(())
    }

    fn finish(&mut self, out: &mut Emitter<'_, Raw, Raw>) -> Result<(), Error> {
        out.count("links", "links", self.links);
        out.count("links", "unparsed links", self.unparsed);
        Ok(())
    }
}

pub(super) fn job(_: &[String]) -> Result<Job, Error> {
    let finders = ["href", "HREF"].map(Finder::new);
    Ok(Job::builder(Map { finders, links: 0, unparsed: 0 }, Distinct::Listed)
        .combine(Distinct::Once)
        .into())
}

#[cfg(test)]
mod tests {
    use super::target;

    #[test]
    fn target_is_quoted_and_has_no_fragment() {
        for (text, expected) in [
            ("=\"http://a/b\">", Some("http://a/b")),
            (" = '/c#part' x", Some("/c")),
            ("=\"#top\"", None),
            ("=bare", None),
            ("=\"open", None),
            ("lang=\"en\"", None),
        ] {
            let found = target(text.as_bytes());
            assert_eq!(found, expected.map(str::as_bytes), "{text}");
        }
    }
}
