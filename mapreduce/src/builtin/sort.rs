//! Total-order sort of lines or fixed-length records by a key prefix.

use crate::{
    api::{Emitter, IdentityReducer, Job, Lines, Mapper, OutputFormat, Raw, Record},
    error::Error,
};

#[derive(Clone)]
struct Map {
    /// Key length in bytes. The rest of the record is the value.
    key: usize,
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
        let (key, rest) = record.data.split_at(self.key.min(record.data.len()));
        out.emit(key, rest)
    }
}

/// Arguments: the key length in bytes, and the record kind (`lines` or `fixed`).
pub(super) fn job(arguments: &[String]) -> Result<Job, Error> {
    let key = match arguments {
        [] => Some(usize::MAX),
        [bytes, ..] => bytes.parse().ok().filter(|bytes| *bytes > 0),
    };
    let key =
        key.ok_or_else(|| Error::Spec("the sort key length must be a positive number".to_owned()))?;
    let is_fixed = arguments.get(1).is_some_and(|kind| kind == "fixed");
    // Key and value are concatenated to restore the original record.
    let end: &[u8] = if is_fixed { b"" } else { b"\n" };
    let format = OutputFormat { end, ..OutputFormat::RECORDS };
    Ok(Job::builder(Map { key }, IdentityReducer::default()).total_order().output(format).into())
}
