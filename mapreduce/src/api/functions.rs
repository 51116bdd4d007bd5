//! The function traits of a native job, and the types passed to the functions.

use std::marker::PhantomData;

use super::{
    datum::{Datum, Key},
    format::InputFormat,
    raw::{NextValue, RawOutput},
};
use crate::error::Error;

/// One record of the input.
pub struct Record<'a, I: InputFormat> {
    /// Path of the input file.
    pub path: &'a str,
    /// Byte offset of the record in the (decompressed) file.
    pub offset: u64,
    /// The record as parsed by the input format.
    pub data: I::Ref<'a>,
    pub(super) named_from: usize,
}

impl<'a, I: InputFormat> Record<'a, I> {
    /// The file's path relative to the common parent directory of all inputs. The name is unique
    /// within the job and does not depend on where the input is stored.
    #[must_use]
    pub fn name(&self) -> &'a str {
        self.path.get(self.named_from..).unwrap_or(self.path)
    }
}

/// Reusable buffers for encoding one key and one value.
#[derive(Clone, Debug, Default)]
pub struct Scratch {
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Receives the records and counter updates that a function produces.
pub struct Emitter<'a, K, V> {
    out: &'a mut dyn RawOutput,
    scratch: &'a mut Scratch,
    /// Emit text for the job's output instead of the binary encoding for the shuffle.
    as_text: bool,
    types: PhantomData<fn() -> (K, V)>,
}

impl<'a, K: Datum, V: Datum> Emitter<'a, K, V> {
    pub(crate) fn new(out: &'a mut dyn RawOutput, scratch: &'a mut Scratch, as_text: bool) -> Self {
        Self { out, scratch, as_text, types: PhantomData }
    }

    /// Emits a record.
    ///
    /// # Errors
    /// If the record cannot be stored or the attempt was cancelled. Return the error to the caller.
    #[inline]
    pub fn emit(&mut self, key: K::Ref<'_>, value: V::Ref<'_>) -> Result<(), Error> {
        let Scratch { key: key_buffer, value: value_buffer } = &mut *self.scratch;
        if self.as_text {
            return self.out.emit(K::shown(key, key_buffer), V::shown(value, value_buffer));
        }
        let key = K::encoded(key, key_buffer)?;
        match V::number(value) {
            Some(number) => self.out.emit_number(key, number),
            None => self.out.emit(key, V::encoded(value, value_buffer)?),
        }
    }

    /// Adds to a counter of the job.
    pub fn count(&mut self, group: &str, name: &str, amount: u64) {
        self.out.count(group, name, amount);
    }
}

/// Streams the values of one key. Only the current value is held in memory.
pub struct Values<'a, V> {
    raw: &'a mut dyn NextValue,
    kind: PhantomData<fn() -> V>,
}

impl<'a, V: Datum> Values<'a, V> {
    pub(crate) fn new(raw: &'a mut dyn NextValue) -> Self {
        Self { raw, kind: PhantomData }
    }

    /// Returns the next value, or `None` after the last value of the key.
    ///
    /// # Errors
    /// If the sorted records cannot be read. Return the error to the caller.
    #[expect(clippy::should_implement_trait, reason = "each value borrows from `self`")]
    pub fn next(&mut self) -> Result<Option<V::Ref<'_>>, Error> {
        self.raw.next_value()?.map(V::read).transpose()
    }
}

/// The map function. Each attempt starts with a fresh clone, which may keep state across records.
pub trait Mapper: Send {
    /// The input format.
    type Input: InputFormat;
    /// The emitted key type.
    type Key: Key;
    /// The emitted value type.
    type Value: Datum;

    /// Maps one record.
    ///
    /// # Errors
    /// [`Error::Job`] fails the attempt. If the job allows skipping, a record that fails twice is
    /// skipped.
    fn map(
        &mut self,
        record: &Record<'_, Self::Input>,
        out: &mut Emitter<'_, Self::Key, Self::Value>,
    ) -> Result<(), Error>;

    /// Called after the last record of the split.
    ///
    /// # Errors
    /// As for [`Mapper::map`].
    fn finish(&mut self, out: &mut Emitter<'_, Self::Key, Self::Value>) -> Result<(), Error> {
        let _ = out;
        Ok(())
    }
}

/// The reduce function. Each attempt starts with a fresh clone, which may keep state across keys.
pub trait Reducer: Send {
    /// The input key type.
    type Key: Key;
    /// The input value type.
    type Value: Datum;
    /// The emitted key type.
    type OutKey: Datum;
    /// The emitted value type.
    type OutValue: Datum;

    /// Reduces all values of one key. Keys arrive in sorted order.
    ///
    /// # Errors
    /// [`Error::Job`] fails the attempt.
    fn reduce(
        &mut self,
        key: <Self::Key as Datum>::Ref<'_>,
        values: &mut Values<'_, Self::Value>,
        out: &mut Emitter<'_, Self::OutKey, Self::OutValue>,
    ) -> Result<(), Error>;

    /// Called after the last key of the partition.
    ///
    /// # Errors
    /// As for [`Reducer::reduce`].
    fn finish(&mut self, out: &mut Emitter<'_, Self::OutKey, Self::OutValue>) -> Result<(), Error> {
        let _ = out;
        Ok(())
    }
}

/// A reducer that pre-aggregates map output on the map's worker. A combiner may run any number of
/// times on any subset of a key's values, and must emit only the key that it received.
pub trait Combiner:
    Reducer<OutKey = <Self as Reducer>::Key, OutValue = <Self as Reducer>::Value>
{
}

impl<R> Combiner for R where
    R: Reducer<OutKey = <R as Reducer>::Key, OutValue = <R as Reducer>::Value>
{
}

/// Chooses the partition of a key.
pub trait Partitioner<K: Key>: Send + Sync {
    /// Returns a partition below `partitions`. The result must depend only on the arguments.
    fn partition(&self, key: K::Ref<'_>, partitions: u32) -> u32;
}
