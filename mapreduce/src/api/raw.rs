//! The byte interface through which workers call the functions of a native job.

use crate::error::Error;

/// A stream of encoded values.
pub trait NextValue {
    /// Returns the next value, or `None` at the end.
    ///
    /// # Errors
    /// If the sorted records cannot be read.
    fn next_value(&mut self) -> Result<Option<&[u8]>, Error>;
}

/// One record of the input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RawRecord<'a> {
    /// Path of the input file.
    pub(crate) path: &'a str,
    /// Offset in `path` of the part that is relative to the common parent of all inputs.
    pub(crate) named_from: usize,
    /// Byte offset of the record in the (decompressed) file.
    pub(crate) offset: u64,
    /// The record without its terminator.
    pub(crate) bytes: &'a [u8],
}

/// Receives the output of mappers, combiners and reducers.
pub(crate) trait RawOutput {
    /// Emits a record.
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error>;

    /// Emits a record with an integer value, which the sum combiner takes without encoding.
    fn emit_number(&mut self, key: &[u8], value: u64) -> Result<(), Error> {
        self.emit(key, &value.to_be_bytes())
    }

    /// Adds to a counter of the job.
    fn count(&mut self, group: &str, name: &str, amount: u64);
}

/// A mapper that works on bytes.
pub(crate) trait RawMapper: Send {
    /// Maps one record.
    fn map(&mut self, record: &RawRecord<'_>, out: &mut dyn RawOutput) -> Result<(), Error>;

    /// Called after the last record of the split.
    fn finish(&mut self, out: &mut dyn RawOutput) -> Result<(), Error>;
}

/// A reducer or combiner that works on bytes.
pub(crate) trait RawReducer: Send {
    /// Reduces all values of one key.
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut dyn NextValue,
        out: &mut dyn RawOutput,
    ) -> Result<(), Error>;

    /// Called after the last key.
    fn finish(&mut self, out: &mut dyn RawOutput) -> Result<(), Error>;
}

/// Decodes a `u64` value for the sum combiner.
pub(crate) fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}
