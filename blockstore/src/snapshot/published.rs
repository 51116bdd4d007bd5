//! Published snapshots: the hidden ones that read replicas step through. A reserved name marks them.

use super::{Catalog, History, Snapshot};
use crate::{disk::Fence, ids::Volume};

/// No user's snapshot starts with a dot.
const PREFIX: &str = ".published-";

/// The name of the snapshot that `session` publishes.
#[must_use]
pub fn published_name(session: Fence) -> String {
    format!("{PREFIX}{}", session.0)
}

pub(super) fn is_published_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|session| session.parse::<u64>().is_ok())
}

impl Snapshot {
    pub(super) fn is_published(&self) -> bool {
        self.name.starts_with(PREFIX)
    }
}

impl History {
    /// The snapshots of users, and the published ones.
    pub(super) fn by_kind(&self) -> (&[Snapshot], &[Snapshot]) {
        self.snapshots.split_at(self.snapshots.partition_point(|it| !it.is_published()))
    }

    /// Whether `snapshot` is published, and no revert has followed. Deleting it then frees only blocks
    /// that were overwritten since.
    pub(super) fn is_published_ancestor(&self, snapshot: &Snapshot) -> bool {
        snapshot.is_published() && self.live.up_to(snapshot.lineage.last()) == snapshot.lineage
    }
}

impl Catalog {
    /// The published snapshots of `volume`, oldest first, including incomplete ones.
    #[must_use]
    pub fn published(&self, volume: Volume) -> &[Snapshot] {
        self.volumes.get(&volume).map_or(&[], |history| history.by_kind().1)
    }

    /// Whether the published snapshot `id` exists, and no snapshot or revert has followed it.
    #[must_use]
    pub fn is_latest_published(&self, volume: Volume, id: u32) -> bool {
        let Some(history) = self.volumes.get(&volume) else { return false };
        let is_latest = |it: &Snapshot| history.live.parent() == Some(it.lineage.last());
        history.by_kind().1.iter().any(|it| it.id == id && is_latest(it))
    }

    /// The volumes that have a published snapshot.
    pub(crate) fn publishing_volumes(&self) -> impl Iterator<Item = Volume> {
        self.volumes.iter().filter(|(_, it)| !it.by_kind().1.is_empty()).map(|(volume, _)| *volume)
    }
}
