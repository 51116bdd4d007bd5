//! Reverse web-link graph (MapReduce, OSDI'04, section 2.3): for each link target, the pages that
//! link to it. Pages are HTML files, and a link is the `href` attribute of any element.

use html5gum::{DefaultEmitter, Token, Tokenizer};

use super::distinct::{Distinct, listed_name};
use crate::{
    api::{Emitter, Job, Lines, Mapper, Raw, Record},
    error::Error,
};

#[derive(Clone, Default)]
struct Map {
    links: u64,
}

/// The targets of the links in `page`, without their fragments.
pub(crate) fn targets(page: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut emitter = DefaultEmitter::default();
    // The text of a script or a style has no tags.
    emitter.naively_switch_states(true);
    Tokenizer::new_with_emitter(page, emitter).flatten().filter_map(|token| {
        let Token::StartTag(tag) = token else { return None };
        let link = tag.attributes.get(&b"href"[..])?.split(|byte| *byte == b'#').next()?;
        // Browsers ignore tabs and line breaks in a URL.
        let mut link = link.trim_ascii().to_vec();
        link.retain(|byte| !b"\t\r\n".contains(byte));
        (!link.is_empty()).then_some(link)
    })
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
        let name = listed_name(record.path);
        targets(record.data).try_for_each(|target| {
            self.links += 1;
            out.emit(&target, &name)
        })
    }

    fn finish(&mut self, out: &mut Emitter<'_, Raw, Raw>) -> Result<(), Error> {
        out.count("links", "links", self.links);
        Ok(())
    }
}

/// The job needs [`RecordFormat::WholeText`](crate::RecordFormat::WholeText).
pub(super) fn job(_: &[String]) -> Result<Job, Error> {
    Ok(Job::builder(Map::default(), Distinct::Listed).combine(Distinct::Once).into())
}

#[cfg(test)]
mod tests {
    #[test]
    fn links_are_those_that_a_browser_sees() {
        for (page, expected) in [
            ("<a href=\"http://a/b\">", "http://a/b"),
            ("<A\nHref = '/c#part' x><link href=bare>", "/c bare"),
            ("<a href='?a=1&amp;b=\n2'>", "?a=1&b=2"),
            ("<a href=\"#top\"><a hreflang=en data-href=x><a href=\"open", ""),
            ("<!-- <a href=old>\n --> href='text' <script>'<a href=code>'</script>", ""),
        ] {
            let found = Vec::from_iter(super::targets(page.as_bytes())).join(&b' ');
            assert_eq!(found, expected.as_bytes(), "{page}");
        }
    }
}
