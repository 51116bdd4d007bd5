//! Measures the space of volumes and snapshots in the groups that this server heads.

use std::sync::Arc;

use world::Time;

use super::{context::Context, replica::ChainReplica};
use crate::{
    chain::Phase,
    ids::Volume,
    snapshot::{Catalog, readers::BytesByVolume},
    store::{
        HashRange,
        space::{self, Exclusive},
    },
};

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
        let measure = move || space::measure_snapshots(&*store, &catalog, volume, hashes, total);
        total = context.world.blocking(measure).await.ok()?;
    }
    Some((count, total))
}

/// Measures all volumes in `groups`. Returns `None` if the store has stopped.
pub(super) async fn measure_volumes(
    context: &Context,
    groups: Vec<HeadedGroup>,
) -> Option<BytesByVolume> {
    let mut total = BytesByVolume::new();
    for (hashes, catalog) in groups {
        let store = Arc::clone(&context.store);
        let measure = move || space::measure_volumes(&*store, &catalog, hashes, total);
        total = context.world.blocking(measure).await.ok()?;
    }
    Some(total)
}
