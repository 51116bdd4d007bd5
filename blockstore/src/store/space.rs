//! Measures the space of volumes and snapshots in a store. Both functions block.

use std::collections::BTreeMap;

use super::{HashRange, Store, StoreError, chunks};
use crate::{
    disk::BLOCK,
    ids::Volume,
    snapshot::{
        Catalog, EpochSet,
        readers::{BytesByVolume, VolumeBytes},
    },
};

/// For each snapshot's id, the bytes that deleting it would free.
pub(crate) type Exclusive = BTreeMap<u32, u64>;

/// Adds the snapshots of `volume` in one group to `total`.
pub(crate) fn measure_snapshots(
    store: &dyn Store,
    catalog: &Catalog,
    volume: Volume,
    group: HashRange,
    mut total: Exclusive,
) -> Result<Exclusive, StoreError> {
    let Some(family) = catalog.family(volume) else { return Ok(total) };
    // Only where the current content differs from a snapshot can that keep anything of its own.
    let epochs: EpochSet = family.epochs_that_differ();
    for hash in chunks::chunks_in(store, group, volume.base(), &epochs)? {
        let Some(chunk) = chunks::chunk_at(store, volume.base(), hash)? else { continue };
        for (epochs, blocks) in chunk.by_epochs() {
            for (epoch, id) in family.exclusive(&epochs) {
                *total.entry(id).or_default() += blocks.and(chunk.with_pages(epoch)).len() * BLOCK;
            }
        }
    }
    Ok(total)
}

/// Adds all volumes in one group to `total`.
pub(crate) fn measure_volumes(
    store: &dyn Store,
    catalog: &Catalog,
    group: HashRange,
    mut total: BytesByVolume,
) -> Result<BytesByVolume, StoreError> {
    chunks::each_chunk(store, group, |chunk| {
        let base = chunk.chunk.volume;
        for (epochs, blocks) in chunk.by_epochs() {
            let charges = match catalog.family(base) {
                Some(family) => family.charges(&epochs),
                None => [(epochs[0], vec![(base, VolumeBytes::ONE_BLOCK)])].into(),
            };
            for (epoch, readers) in charges {
                let count = blocks.and(chunk.with_pages(epoch)).len();
                for (volume, bytes) in readers.into_iter().filter(|_| count > 0) {
                    total.entry(volume).or_default().add(bytes.times(count));
                }
            }
        }
    })?;
    Ok(total)
}
