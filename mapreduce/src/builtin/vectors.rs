//! Term vectors (MapReduce, OSDI'04, section 2.3): the most frequent words of each host's
//! documents, with counts. A document is a line of the form URL, tab, text. Lines
//! without text are counted as `other lines`.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::wordcount::words;
use crate::{
    api::{Emitter, Job, KeyValueLines, Mapper, Partitioner, Raw, Record, Reducer, Values},
    data::{input::text::TextNeeds, shuffle::count_table},
    error::Error,
};

/// Default number of terms per vector.
const DEFAULT_TERMS: usize = 10;

/// Host and word.
type HostWord = (Raw, Raw);

#[derive(Clone, Default)]
struct Map {
    documents: u64,
    without_text: u64,
}

/// The host of `scheme://host[:port]/...`; without a scheme, up to the first slash.
fn host(url: &[u8]) -> &[u8] {
    let begin = memchr::memmem::find(url, b"://").map_or(0, |at| at + 3);
    let rest = &url[begin..];
    let end = rest.iter().position(|byte| matches!(byte, b'/' | b':' | b'?' | b'#' | 0));
    &rest[..end.unwrap_or(rest.len())]
}

impl Mapper for Map {
    type Input = KeyValueLines;
    type Key = HostWord;
    type Value = u64;

    fn map(
        &mut self,
        record: &Record<'_, KeyValueLines>,
        out: &mut Emitter<'_, HostWord, u64>,
    ) -> Result<(), Error> {
        let (url, text) = record.data;
        self.documents += 1;
        self.without_text += u64::from(text.is_empty());
        words(text, |word| out.emit((host(url), word), 1))
    }

    fn finish(&mut self, out: &mut Emitter<'_, HostWord, u64>) -> Result<(), Error> {
        out.count("vectors", "documents", self.documents);
        out.count("vectors", "other lines", self.without_text);
        Ok(())
    }
}

/// Sends all words of a host to one reduce, like the paper's `hash(Hostname(urlkey)) mod R`.
struct ByHost;

impl Partitioner<HostWord> for ByHost {
    fn partition(&self, (host, _): (&[u8], &[u8]), partitions: u32) -> u32 {
        count_table::partition(count_table::hash(host), partitions)
    }
}

/// Keeps the most frequent words of the current host.
#[derive(Clone)]
struct Vector {
    terms: usize,
    host: Option<Vec<u8>>,
    /// The top is the least frequent word; on a tie, the last in byte order.
    best: BinaryHeap<(Reverse<u64>, Vec<u8>)>,
}

impl Vector {
    fn flush(&mut self, out: &mut Emitter<'_, Raw, Raw>) -> Result<(), Error> {
        let Some(host) = self.host.take() else { return Ok(()) };
        let mut line = Vec::new();
        for (Reverse(count), word) in std::mem::take(&mut self.best).into_sorted_vec() {
            if !line.is_empty() {
                line.push(b' ');
            }
            line.extend_from_slice(&word);
            line.extend_from_slice(format!(":{count}").as_bytes());
        }
        out.emit(&host, &line)
    }
}

impl Reducer for Vector {
    type Key = HostWord;
    type Value = u64;
    type OutKey = Raw;
    type OutValue = Raw;

    fn reduce(
        &mut self,
        (host, word): (&[u8], &[u8]),
        values: &mut Values<'_, u64>,
        out: &mut Emitter<'_, Raw, Raw>,
    ) -> Result<(), Error> {
        let mut count = 0_u64;
        while let Some(more) = values.next()? {
            count = count.saturating_add(more);
        }
        if self.host.as_deref() != Some(host) {
            self.flush(out)?;
            self.host = Some(host.to_vec());
        }
        self.best.push((Reverse(count), word.to_vec()));
        if self.best.len() > self.terms {
            self.best.pop();
        }
        Ok(())
    }

    fn finish(&mut self, out: &mut Emitter<'_, Raw, Raw>) -> Result<(), Error> {
        self.flush(out)
    }
}

/// Argument: the number of terms.
pub(super) fn job(arguments: &[String]) -> Result<Job, Error> {
    let terms = match arguments {
        [] => Some(DEFAULT_TERMS),
        [terms, ..] => terms.parse().ok().filter(|terms| *terms > 0),
    };
    let terms = terms
        .ok_or_else(|| Error::Spec("the number of terms must be a positive number".to_owned()))?;
    let vector = Vector { terms, host: None, best: BinaryHeap::new() };
    Ok(Job::builder(Map::default(), vector).sum().partition(ByHost).needs(TextNeeds::Words).into())
}

#[cfg(test)]
mod tests {
    use super::host;

    #[test]
    fn host_excludes_port_path_and_query() {
        for (url, expected) in [
            ("http://a.org/x", "a.org"),
            ("https://b.org:8080/x", "b.org"),
            ("c.org/x?y", "c.org"),
            ("http://d.org", "d.org"),
            ("", ""),
        ] {
            assert_eq!(host(url.as_bytes()), expected.as_bytes(), "{url}");
        }
    }
}
