//! The inverted index: for each word the files that it is in, sorted, separated by blanks.

use super::{distinct::Distinct, wordcount::words};
use crate::{
    api::{Emitter, Job, Lines, Mapper, Raw, Record},
    data::shuffle::count_table::Tally,
    error::Error,
};

/// Bytes of the words that are remembered of a file; whoever sorts finds those that are told again.
const SEEN: usize = 16 << 20;

/// Tells each word of a file once, so that there is less to be sorted.
#[derive(Clone, Default)]
struct Map {
    file: String,
    seen: Tally,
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
        if record.path != self.file || self.seen.bytes() > SEEN {
            self.file.replace_range(.., record.path);
            self.seen = Tally::default();
        }
        let name = record.name().as_bytes();
        words(
            record.data,
            |word| {
                if self.seen.is_new(word) { out.emit(word, name) } else { Ok(()) }
            },
        )
    }
}

pub(super) fn job(_: &[String]) -> Result<Job, Error> {
    Ok(Job::builder(Map::default(), Distinct::Listed).combine(Distinct::Once).into())
}
