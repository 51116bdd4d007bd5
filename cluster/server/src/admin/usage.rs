//! Asks the block servers for the space of each volume, and the coordinators for the quotas and the
//! stored reports.

use std::{collections::BTreeSet, time::Duration};

use blockstore::{
    map::MapView,
    snapshot::Catalog,
    volume_usage::{VolumeBytes, VolumeUsage},
};
use client::VolumeRef;
use futures_util::future::join_all;
use monitor::{TreeUsage, Usage, quota_rpc};
use wire::Identity;
use world::{Address, World};

/// How long a request waits for the block servers. A longer scan continues, and a later request gets
/// its result.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on the time for the quotas of all volumes.
const QUOTAS_TIMEOUT: Duration = Duration::from_secs(60);

/// The space of all volumes.
pub struct VolumeSizes {
    sum: VolumeUsage,
    groups: u32,
}

impl VolumeSizes {
    /// Asks the head of every chain.
    pub async fn measure(world: &World, me: Identity, view: &MapView, catalog: &Catalog) -> Self {
        let heads = view.chains.iter().filter_map(|chain| chain.members.first());
        let heads: BTreeSet<Address> = heads.map(|head| head.address.clone()).collect();
        let (revision, deadline) = (catalog.revision(), world.clock.now() + SCAN_TIMEOUT);
        let ask = |address: Address| async move {
            let server = wire::bulk::Client::new(world, me, address);
            VolumeUsage::of_server(world, &server, revision, deadline).await
        };
        let replies = join_all(heads.into_iter().map(ask)).await;
        let sum = replies.into_iter().fold(VolumeUsage::default(), VolumeUsage::plus);
        Self { sum, groups: view.bits.groups() }
    }

    /// `None` unless all block servers have measured `volume`.
    pub fn of(&self, volume: &VolumeRef) -> Option<VolumeBytes> {
        self.sum.of(volume.handle, self.groups)
    }

    /// The age of the oldest figure.
    pub const fn age(&self) -> Duration {
        self.sum.age()
    }
}

/// The usage of the volumes in `catalog`, without their quotas. `now` is in seconds since 1970.
pub(super) fn of_volumes(catalog: &Catalog, sizes: &VolumeSizes, now: i64) -> Usage {
    let describe = |volume: VolumeRef| {
        let snapshots = || catalog.snapshots(volume.handle).iter().filter(|it| it.is_complete);
        let (mut usage, bytes) = (monitor::VolumeUsage::default(), sizes.of(&volume));
        usage.used_bytes = bytes.map(|bytes| bytes.used);
        usage.snapshot_bytes = bytes.map(|bytes| bytes.in_snapshots);
        usage.shared_bytes = bytes.map(|bytes| bytes.shared);
        usage.snapshots = snapshots().count() as u64;
        usage.newest_snapshot = snapshots().map(|snapshot| snapshot.created).max();
        usage.newest_snapshot_age_seconds =
            usage.newest_snapshot.map(|time| now.saturating_sub(time).max(0).unsigned_abs());
        usage.name.clone_from(&volume.name);
        usage
    };
    Usage {
        volumes: VolumeRef::all(catalog).into_iter().map(describe).collect(),
        age_seconds: sizes.age().as_secs(),
        ..Usage::default()
    }
}

/// Adds the quotas of all file systems in `catalog`, as `coordinator` reads them.
pub(super) async fn add_quotas(
    world: &World,
    coordinator: &quota_rpc::Client,
    catalog: &Catalog,
    usage: &mut Usage,
) {
    let deadline = world.clock.now() + QUOTAS_TIMEOUT;
    for volume in VolumeRef::all(catalog) {
        if volume.size.is_some() {
            continue;
        }
        match coordinator.list(&volume.name, deadline).await {
            Ok(quotas) => usage.quotas.extend(quotas),
            Err(error) => {
                tracing::debug!(volume = volume.name, error, "cannot read the quotas");
                usage.volumes_with_unknown_quotas.push(volume.name);
            }
        }
    }
}

/// The stored reports on the volumes in `catalog`, each with its age. None if this node may not read them.
pub(super) async fn trees(
    records: &nodes::Catalog,
    catalog: &Catalog,
    now: i64,
) -> Vec<(TreeUsage, u64)> {
    let stored = nodes::usage_reports(records).await.unwrap_or_default();
    let current = |(name, report): (String, serde_json::Value)| {
        let tree: TreeUsage = serde_json::from_value(report).ok()?;
        let age = now.saturating_sub(tree.measured).max(0).unsigned_abs();
        (VolumeRef::find(catalog, &name).ok()?.handle.0 == tree.handle).then_some((tree, age))
    };
    stored.into_iter().filter_map(current).collect()
}
