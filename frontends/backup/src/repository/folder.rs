//! Lists the manifests of one kind, and tells the confirmed ones from the pending ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{ManifestObject, Repository};
use crate::{
    bug::Bug,
    error::Result,
    format::names::{Instance, Kind, ManifestName, PENDING, PendingMarker, SPARE_BACKUPS},
};

/// The objects in the folder of the backups or the checkpoints.
#[derive(Default)]
pub(crate) struct Folder {
    /// All revisions that were written under their writer's lock.
    pub(crate) confirmed: Vec<ManifestObject>,
    /// The others, each with the time of its marker. A prune may have deleted their packs.
    pub(crate) pending: Vec<(ManifestObject, i64)>,
    /// The manifests of which both objects are listed.
    pub(crate) with_spare: BTreeSet<ManifestName>,
    /// The names of the objects that are no manifests.
    pub(crate) others: Vec<String>,
}

impl Repository {
    pub(crate) async fn folder(&self, kind: Kind) -> Result<Folder> {
        let mut objects = self.store.list(kind.folder()).await?;
        if kind == Kind::Backup {
            objects.extend(self.store.list(SPARE_BACKUPS).await?);
        }
        // A marker is written before its manifest, so this order cannot miss it.
        let markers = self.store.list(PENDING).await?;
        let markers = markers.iter().filter_map(|object| PendingMarker::parse(&object.name));
        let times: BTreeMap<_, _> = markers.map(|it| (it.manifest, it.time)).collect();
        let (mut folder, mut found) = (Folder::default(), BTreeMap::new());
        for object in objects {
            let (instance, name) = Instance::split(&object.name);
            let Some(name) = ManifestName::parse(name) else {
                folder.others.push(object.name);
                continue;
            };
            let (first, size) = found.entry(name).or_insert((instance, 0));
            *size = object.size.max(*size);
            folder.with_spare.extend((*first != instance).then_some(name));
        }
        for (name, (_, size)) in found {
            let object = ManifestObject { name, size };
            match times.get(&name).filter(|_| !Bug::PendingManifestCounts.is_enabled()) {
                Some(time) => folder.pending.push((object, *time)),
                None => folder.confirmed.push(object),
            }
        }
        Ok(folder)
    }

    /// All confirmed revisions of all manifests of `kind`.
    pub(crate) async fn manifest_objects(&self, kind: Kind) -> Result<Vec<ManifestObject>> {
        Ok(self.folder(kind).await?.confirmed)
    }
}
