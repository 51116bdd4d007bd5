//! An open repository, and its manifests.

mod folder;
mod open;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::World;

pub(crate) use self::folder::Folder;
pub use self::open::Initialized;
use crate::{
    error::{Error, Result},
    format::{
        key::Key,
        manifest::{Manifest, SUMMARY_BYTES, Summary, open_summary},
        names::{BackupId, DamageMarker, Instance, Kind, ManifestName, PackId},
    },
    store::Store,
};

const MAX_CONCURRENT_SUMMARIES: usize = 16;
/// How often a manifest is looked for while prunes keep replacing it.
const MAX_LOOKUPS: usize = 5;

/// A repository whose key has been checked. Cheap to clone.
#[derive(Clone)]
pub struct Repository {
    pub(crate) world: World,
    pub(crate) store: Store,
    pub(crate) key: Arc<Key>,
    id: Arc<str>,
    /// It has version 2: new backups get spares, and may be incomplete.
    pub is_upgraded: bool,
    /// Why the object `config` is unusable. Nothing may be changed without it.
    pub(crate) config_damage: Option<Arc<str>>,
}

/// A backup in a listing.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The ID.
    pub id: BackupId,
    /// The volume, the snapshot and the sizes.
    pub summary: Summary,
    pub(crate) object: ManifestObject,
}

/// The backups of a repository.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// In the order in which they were made.
    pub backups: Vec<Backup>,
    /// The backups whose summaries are damaged.
    pub unreadable: Vec<BackupId>,
}

/// A manifest as the store lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ManifestObject {
    pub(crate) name: ManifestName,
    pub(crate) size: u64,
}

impl Repository {
    /// Eight hexadecimal digits that tell this repository from others.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Lists the finished backups.
    ///
    /// # Errors
    /// If the storage fails. A damaged manifest is no error.
    pub async fn list(&self) -> Result<Listing> {
        self.list_kind(Kind::Backup).await
    }

    pub(crate) async fn list_kind(&self, kind: Kind) -> Result<Listing> {
        self.summaries(current(&self.manifest_objects(kind).await?)).await
    }

    pub(crate) async fn summaries(&self, objects: Vec<ManifestObject>) -> Result<Listing> {
        let reads: Vec<_> = objects.into_iter().map(|object| self.summary(object)).collect();
        let mut reads = stream::iter(reads).buffered(MAX_CONCURRENT_SUMMARIES);
        let mut listing = Listing::default();
        while let Some(read) = reads.try_next().await? {
            match read {
                Some((object, Some(summary))) => {
                    listing.backups.push(Backup { id: object.name.id, summary, object });
                }
                Some((object, None)) => listing.unreadable.push(object.name.id),
                None => {}
            }
        }
        listing.backups.sort_by_key(|it| (it.summary.sequence, it.summary.snapshot.created));
        Ok(listing)
    }

    /// Returns `None` if the manifest is gone, and no summary if it is damaged.
    async fn summary(
        &self,
        mut object: ManifestObject,
    ) -> Result<Option<(ManifestObject, Option<Summary>)>> {
        for _ in 0..MAX_LOOKUPS {
            let (name, mut exists) = (object.name, false);
            for instance in name.kind.instances() {
                let start = self.store.get_range(&instance.name(name), 0..SUMMARY_BYTES).await?;
                exists |= start.is_some();
                if let Some((summary, _)) = start.and_then(|it| open_summary(&self.key, name, &it))
                {
                    return Ok(Some((object, Some(summary))));
                }
            }
            if exists {
                return Ok(Some((object, None)));
            }
            match self.find(name).await? {
                Some(found) => object = found,
                None => return Ok(None),
            }
        }
        Err(self.keeps_changing(object.name))
    }

    /// The current revision of the manifest `name`.
    pub(crate) async fn find(&self, name: ManifestName) -> Result<Option<ManifestObject>> {
        // A listing can miss both the revision that a prune adds and the one that it deletes.
        for _ in 0..2 {
            let objects = current(&self.manifest_objects(name.kind).await?);
            if let Some(found) = objects.into_iter().find(|it| it.name.id == name.id) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Reads a manifest, or the revision that has replaced it.
    pub(crate) async fn load(&self, mut object: ManifestObject) -> Result<Manifest> {
        for _ in 0..MAX_LOOKUPS {
            let (name, mut exists) = (object.name, false);
            for instance in name.kind.instances() {
                match self.load_instance(object, *instance).await {
                    Ok(Some(manifest)) => return Ok(manifest),
                    Ok(None) => {}
                    Err(Error::Damaged(_)) => exists = true,
                    Err(error) => return Err(error),
                }
            }
            if exists {
                return Err(self.damage(name));
            }
            object = self.find(name).await?.ok_or_else(|| Error::Removed(name.id.to_string()))?;
        }
        Err(self.keeps_changing(object.name))
    }

    /// Returns `None` if the object does not exist.
    async fn load_instance(
        &self,
        ManifestObject { name, size }: ManifestObject,
        instance: Instance,
    ) -> Result<Option<Manifest>> {
        let Some(bytes) = self.store.get(&instance.name(name), size).await? else {
            return Ok(None);
        };
        let key = Arc::clone(&self.key);
        let opened = self.world.blocking(move || Manifest::open(&key, name, &bytes)).await;
        opened.map(Some).ok_or_else(|| self.damage(name))
    }

    /// The names of the missing and the damaged objects of a manifest that has a spare.
    pub(crate) async fn faulty_objects(&self, object: ManifestObject) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for instance in Instance::all(true) {
            match self.load_instance(object, *instance).await {
                Ok(Some(_)) => {}
                Ok(None) | Err(Error::Damaged(_)) => names.push(instance.name(object.name)),
                Err(error) => return Err(error),
            }
        }
        Ok(names)
    }

    pub(crate) async fn save(&self, manifest: Manifest) -> Result<ManifestObject> {
        let (name, has_spare, key) = (manifest.name, manifest.has_spare(), Arc::clone(&self.key));
        let bytes = bytes::Bytes::from(self.world.blocking(move || manifest.seal(&key)).await);
        for instance in Instance::all(has_spare) {
            self.store.put(&instance.name(name), bytes.clone()).await?;
        }
        Ok(ManifestObject { name, size: bytes.len() as u64 })
    }

    pub(crate) async fn delete_manifest(&self, name: ManifestName) -> Result<()> {
        for instance in name.kind.instances() {
            self.store.delete(&instance.name(name)).await?;
        }
        Ok(())
    }

    pub(crate) fn damage(&self, object: impl fmt::Display) -> Error {
        Error::Damaged(format!(
            "{object} in {self} is missing or damaged: `plumeria backup verify --data` shows what \
             is affected"
        ))
    }

    /// Leaves the markers from which later commands know of damage. Returns whether it could.
    pub(crate) async fn mark_damaged(&self, packs: BTreeSet<PackId>) -> bool {
        for pack in packs {
            let marker = DamageMarker(pack).to_string();
            if let Err(error) = self.store.put(&marker, bytes::Bytes::new()).await {
                let remedy = "the next backup replaces altered data only with --full";
                tracing::warn!(%error, "cannot record the damage; {remedy}");
                return false;
            }
        }
        true
    }

    /// The error for an object that is missing just after it was written.
    pub(crate) fn has_lost(&self, object: impl fmt::Display) -> Error {
        Error::Storage(format!(
            "{self} has not kept {object}: check that its disk stays mounted, or that the server \
             lists new objects at once, and run this command again"
        ))
    }

    /// Those of `backups` whose tables can be read, and the IDs of the others.
    pub(crate) async fn split_loadable(
        &self,
        backups: Vec<Backup>,
    ) -> Result<(Vec<Backup>, Vec<BackupId>)> {
        let (mut loadable, mut damaged) = (Vec::new(), Vec::new());
        for backup in backups {
            match self.load(backup.object).await {
                Ok(_) => loadable.push(backup),
                Err(Error::Damaged(_)) => damaged.push(backup.id),
                Err(error) => return Err(error),
            }
        }
        Ok((loadable, damaged))
    }

    fn keeps_changing(&self, name: ManifestName) -> Error {
        Error::Storage(format!("{self} lists {name}, but does not have it; try again"))
    }

    /// The checkpoints of the backups that are running, or were interrupted.
    ///
    /// # Errors
    /// If the storage fails.
    pub async fn unfinished_backups(&self) -> Result<Vec<Backup>> {
        Ok(self.list_kind(Kind::Checkpoint).await?.backups)
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

/// The greatest revision of each manifest.
pub(crate) fn current(objects: &[ManifestObject]) -> Vec<ManifestObject> {
    let mut sorted = objects.to_vec();
    sorted.sort_by_key(|object| object.name);
    let by_id: BTreeMap<_, _> = sorted.into_iter().map(|it| (it.name.id, it)).collect();
    by_id.into_values().collect()
}

impl Listing {
    /// The backup whose ID starts with `prefix`.
    ///
    /// # Errors
    /// Unless there is exactly one, and it is readable.
    pub fn find(&self, prefix: &str) -> Result<&Backup> {
        let id = self.find_id(prefix)?;
        let found = self.backups.iter().find(|backup| backup.id == id);
        found.ok_or_else(|| Error::Damaged(format!("the manifest of backup {id} is damaged")))
    }

    /// Like [`Self::find`], but the backup may be unreadable.
    ///
    /// # Errors
    /// Unless there is exactly one.
    pub fn find_id(&self, prefix: &str) -> Result<BackupId> {
        let ids = self.backups.iter().map(|backup| backup.id).chain(self.unreadable.clone());
        let mut ids = ids.filter(|id| !prefix.is_empty() && id.to_string().starts_with(prefix));
        let problem = match (ids.next(), ids.next()) {
            (Some(id), None) => return Ok(id),
            (None, _) => "no backup has an ID that starts",
            (Some(_), Some(_)) => "several backups have IDs that start",
        };
        Err(Error::Invalid(format!("{problem} with {prefix:?}: see `plumeria backup ls`")))
    }

    /// An unreadable backup that no readable one of `volume` is known to follow.
    #[must_use]
    pub fn unreadable_that_may_be_newest(&self, volume: Option<&str>) -> Option<BackupId> {
        let is_own = |it: &&Backup| volume.is_none_or(|name| name == it.summary.volume.name);
        let is_followed = |id: String| {
            self.backups.iter().filter(is_own).any(|it| it.summary.earlier.contains(&id))
        };
        self.unreadable.iter().copied().find(|id| !is_followed(id.to_string()))
    }
}
