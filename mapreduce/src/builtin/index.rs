//! Inverted index: for each word, the sorted, space-separated names of the files that contain it.

use super::{
    distinct::{Distinct, listed_name},
    wordcount::words,
};
use crate::{
    api::{Emitter, Job, Lines, Mapper, Raw, Record},
    data::{input::text::TextNeeds, shuffle::count_table::CountTable},
    error::Error,
};

/// Memory limit for the words seen in the current file. The reducer removes the duplicates that
/// are emitted after a reset.
const MAX_SEEN_BYTES: usize = 16 << 20;

/// Emits each word once per file, which leaves less data to sort.
#[derive(Clone, Default)]
struct Map {
    file: String,
    /// The name of `file` in the output.
    name: Vec<u8>,
    seen: CountTable,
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
        if record.path != self.file || self.seen.bytes() > MAX_SEEN_BYTES {
            self.file.replace_range(.., record.path);
            self.name = listed_name(record.name());
            self.seen = CountTable::default();
        }
        let name = self.name.as_slice();
        words(
            record.data,
            |word| {
                if self.seen.is_new(word) { out.emit(word, name) } else { Ok(()) }
            },
        )
    }
}

pub(super) fn job(_: &[String]) -> Result<Job, Error> {
    Ok(Job::builder(Map::default(), Distinct::Listed).needs(TextNeeds::Words).into())
}
