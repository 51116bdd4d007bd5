//! A generic counting job. The output has one line `token TAB count` per distinct token.

use std::marker::PhantomData;

use crate::{
    api::{Emitter, Job, Lines, Mapper, Raw, Record, SumReducer},
    data::input::text::TextNeeds,
    error::Error,
};

/// Extracts the tokens to count from a line.
pub(super) trait Tokenizer: 'static {
    /// Group and name of the counter of tokens found.
    const FOUND_COUNTER: (&'static str, &'static str);
    /// Name of the counter of lines without a token, if the job has one.
    const UNMATCHED_COUNTER: Option<&'static str>;
    const NEEDS: TextNeeds;

    /// Calls `take` with each token in `line`.
    fn find(line: &[u8], take: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error>;
}

struct Map<T> {
    found: u64,
    unmatched: u64,
    tokenizer: PhantomData<fn() -> T>,
}

impl<T> Clone for Map<T> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<T: Tokenizer> Mapper for Map<T> {
    type Input = Lines;
    type Key = Raw;
    type Value = u64;

    fn map(
        &mut self,
        record: &Record<'_, Lines>,
        out: &mut Emitter<'_, Raw, u64>,
    ) -> Result<(), Error> {
        let before = self.found;
        T::find(record.data, |token| {
            self.found += 1;
            out.emit(token, 1)
        })?;
        self.unmatched += u64::from(self.found == before);
        Ok(())
    }

    fn finish(&mut self, out: &mut Emitter<'_, Raw, u64>) -> Result<(), Error> {
        let (group, found) = T::FOUND_COUNTER;
        out.count(group, found, self.found);
        if let Some(unmatched) = T::UNMATCHED_COUNTER {
            out.count(group, unmatched, self.unmatched);
        }
        Ok(())
    }
}

/// Builds the job, which takes no arguments.
pub(super) fn job<T: Tokenizer>(_: &[String]) -> Result<Job, Error> {
    let map = Map::<T> { found: 0, unmatched: 0, tokenizer: PhantomData };
    Ok(Job::builder(map, SumReducer::default()).sum().needs(T::NEEDS).into())
}
