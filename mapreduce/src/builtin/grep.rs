//! Distributed grep: emits the lines that contain a fixed string, like `grep -F`. With zero reduces
//! the output keeps the input order.

use memchr::memmem::Finder;

use crate::{
    api::{Emitter, IdentityReducer, Job, Lines, Mapper, Raw, Record},
    data::input::text::TextNeeds,
    error::Error,
};

#[derive(Clone)]
struct Map {
    finder: Finder<'static>,
    matches: u64,
}

impl Mapper for Map {
    type Input = Lines;
    type Key = Raw;
    type Value = ();

    fn map(
        &mut self,
        record: &Record<'_, Lines>,
        out: &mut Emitter<'_, Raw, ()>,
    ) -> Result<(), Error> {
        if self.finder.find(record.data).is_some() {
            self.matches += 1;
            out.emit(record.data, ())?;
        }
        Ok(())
    }

    fn finish(&mut self, out: &mut Emitter<'_, Raw, ()>) -> Result<(), Error> {
        out.count("grep", "matches", self.matches);
        Ok(())
    }
}

pub(super) fn job(arguments: &[String]) -> Result<Job, Error> {
    let [pattern] = arguments else {
        return Err(Error::Spec("grep takes one pattern".to_owned()));
    };
    if pattern.contains(['\n', '\r']) {
        return Err(Error::Spec("the pattern has a line break, so no line can match".to_owned()));
    }
    let finder = Finder::new(pattern.as_bytes()).into_owned();
    let job = Job::builder(Map { finder, matches: 0 }, IdentityReducer::default());
    Ok(job.needs(if pattern.is_ascii() { TextNeeds::Bytes } else { TextNeeds::Utf8 }).into())
}
