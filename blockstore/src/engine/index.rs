//! The engine's index: an ordered key-value store with atomic, durable batches. RocksDB implements
//! it, and simulations substitute their own.

use bytes::Bytes;

use super::{
    journal::Generation,
    rows::{self, Entry},
    slots::Slots,
};
use crate::store::{StoreError, overlay::Key};

/// An atomic sequence of puts, and of deletes (`None`).
#[derive(Default, Debug)]
pub struct Batch(pub Vec<(Vec<u8>, Option<Bytes>)>);

impl Batch {
    pub(crate) fn put(&mut self, key: &[u8], value: impl Into<Bytes>) {
        self.0.push((key.to_vec(), Some(value.into())));
    }

    pub(crate) fn delete(&mut self, key: &[u8]) {
        self.0.push((key.to_vec(), None));
    }
}

/// Point lookups in an index or a snapshot.
pub trait Rows {
    /// The value of a row.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
}

/// An ordered key-value store on stable storage. Any error stops the engine.
pub trait Index: Rows + Send + Sync {
    /// A snapshot of the rows.
    fn frozen(&self) -> Box<dyn Rows + '_>;

    /// Calls `each` for the rows in `from..before`, in key order, until it returns `false`.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn each(
        &self,
        from: &[u8],
        before: &[u8],
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError>;

    /// Applies a batch atomically and durably.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// A file of the index that another program has deleted. Blocks.
    fn find_deleted(&self) -> Option<std::path::PathBuf> {
        None
    }
}

/// Reads the allocation bitmaps.
pub(crate) fn slots(index: &dyn Index) -> Result<Slots, StoreError> {
    let mut units = Vec::new();
    let (first, last) = (rows::unit_key(0), rows::unit_key(u32::MAX));
    index.each(&first, &last, &mut |key, value| {
        let Some((unit, bits)) = rows::unit_of(key, value) else { return false };
        units.push((unit, bits));
        true
    })?;
    Ok(Slots::new(units))
}

/// The first journal generation that is not checkpointed.
pub(crate) fn generation(rows: &dyn Rows) -> Result<Generation, StoreError> {
    let Some(value) = rows.get(&rows::GENERATION_KEY)? else { return Ok(Generation::default()) };
    let unknown = || StoreError::Unusable("the index has a damaged journal generation".to_owned());
    rows::generation_of(&value).ok_or_else(unknown)
}

/// Reads the row of a block.
pub(crate) fn entry(rows: &dyn Rows, key: Key) -> Result<Option<Entry>, StoreError> {
    match rows.get(&rows::block_key(key))? {
        None => Ok(None),
        Some(value) => match Entry::decode(&value) {
            Some(entry) => Ok(Some(entry)),
            None => Err(StoreError::Damaged { offset: key.id.start() }),
        },
    }
}

/// Calls `each` for the block rows in `from..=to`, until it returns `false`.
pub(crate) fn each_entry(
    index: &dyn Index,
    (from, to): (Key, Key),
    mut each: impl FnMut(Key, Entry) -> bool,
) -> Result<(), StoreError> {
    let mut end = rows::block_key(to).to_vec();
    end.push(0);
    let mut known = true;
    index.each(&rows::block_key(from), &end, &mut |key, value| match (
        rows::key_of(key),
        Entry::decode(value),
    ) {
        (Some(key), Some(entry)) => each(key, entry),
        _ => {
            known = false;
            false
        }
    })?;
    if known {
        Ok(())
    } else {
        Err(StoreError::Stopped("the index has a row in an unknown format".to_owned()))
    }
}
