//! Measures the space of all volumes by scanning the store's index.

use std::{collections::BTreeMap, sync::Arc};

use super::{context::Context, snapshot_usage::HeadedGroup};
use crate::{
    snapshot::{
        Catalog,
        readers::{BytesByVolume, VolumeBytes},
    },
    store::{HashRange, Store, StoreError, epochs},
};

/// Measures `groups`, one at a time. Returns `None` if the store has stopped.
pub(super) async fn measure(context: &Context, groups: Vec<HeadedGroup>) -> Option<BytesByVolume> {
    let mut total = BytesByVolume::new();
    for (hashes, catalog) in groups {
        let store = Arc::clone(&context.store);
        let measure = move || measure_group(&*store, &catalog, hashes, total);
        total = context.world.blocking(measure).await.ok()?;
    }
    Some(total)
}

/// Adds the space in one group to `total`. Blocks.
fn measure_group(
    store: &dyn Store,
    catalog: &Catalog,
    group: HashRange,
    mut total: BytesByVolume,
) -> Result<BytesByVolume, StoreError> {
    let mut hashes = Some(group);
    while let Some(chunk) = epochs::next_chunk(store, &mut hashes)? {
        let versions = chunk.versions(store)?;
        let Some(family) = catalog.family(chunk.volume) else {
            let sum = total.entry(chunk.volume).or_default();
            versions.values().for_each(|_| sum.add(VolumeBytes::ONE_BLOCK));
            continue;
        };
        // Most blocks of a chunk have the same epochs.
        let mut known = BTreeMap::new();
        for (block, epochs) in versions {
            for (epoch, readers) in known.entry(epochs).or_insert_with_key(|it| family.charges(it))
            {
                // The first epoch has no whiteouts.
                if *epoch == 0 || store.has_pages(chunk.version(block, *epoch))? {
                    for (volume, bytes) in readers {
                        total.entry(*volume).or_default().add(*bytes);
                    }
                }
            }
        }
    }
    Ok(total)
}
