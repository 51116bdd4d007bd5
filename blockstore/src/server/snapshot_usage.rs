//! Measures the space that only one snapshot uses.

use std::{collections::BTreeMap, sync::Arc};

use world::Time;

use super::{context::Context, replica::ChainReplica};
use crate::{
    chain::Phase,
    disk::BLOCK,
    ids::Volume,
    snapshot::Catalog,
    store::{HashRange, Store, StoreError, epochs},
};

/// For each snapshot's id, the bytes that deleting it would free.
pub(crate) type Exclusive = BTreeMap<u32, u64>;

/// The hashes of a group that this server heads, and the catalog of its chain.
pub(crate) type HeadedGroup = (HashRange, Arc<Catalog>);

/// Returns `None` while the server has no lease.
pub(super) fn headed_groups(context: &Context) -> Option<Vec<HeadedGroup>> {
    context.lease.check().ok()?;
    let headed = |replica: &Arc<ChainReplica>| {
        let machine = replica.machine.lock();
        let is_head = machine.phase() == Phase::Serving && machine.is_head();
        is_head.then(|| (replica.hashes, machine.catalog()))
    };
    Some(context.replicas.read().values().filter_map(headed).collect())
}

/// Measures the snapshots of `volume` in the groups that this server heads, and returns the
/// number of those groups too. Returns `None` if that takes until `deadline`, or the server does
/// not have `revision` of the catalog yet.
pub(super) async fn measure_snapshots(
    context: &Context,
    volume: Volume,
    revision: u32,
    deadline: Time,
) -> Option<(u32, Exclusive)> {
    let groups = headed_groups(context)?;
    let count = groups.len() as u32;
    let mut total = Exclusive::new();
    for (hashes, catalog) in groups {
        if catalog.revision() < revision || context.world.clock.now() >= deadline {
            return None;
        }
        let store = Arc::clone(&context.store);
        let measure = move || measure(&*store, &catalog, volume, hashes, total);
        total = context.world.blocking(measure).await.ok()?;
    }
    Some((count, total))
}

/// Adds the space in one group to `total`. Blocks.
fn measure(
    store: &dyn Store,
    catalog: &Catalog,
    volume: Volume,
    group: HashRange,
    mut total: Exclusive,
) -> Result<Exclusive, StoreError> {
    let Some(family) = catalog.family(volume) else { return Ok(total) };
    let mut hashes = Some(group);
    let mut verdicts = BTreeMap::new();
    while let Some(chunk) = epochs::next_chunk(store, &mut hashes)? {
        if chunk.volume != volume.base() {
            continue;
        }
        verdicts.clear();
        for (block, epochs) in chunk.versions(store)? {
            for (epoch, id) in verdicts.entry(epochs).or_insert_with_key(|it| family.exclusive(it))
            {
                if store.has_pages(chunk.version(block, *epoch))? {
                    *total.entry(*id).or_default() += BLOCK;
                }
            }
        }
    }
    Ok(total)
}
