//! An open repository, and its manifests.

mod folder;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
    sync::Arc,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::{World, internal::hex};

pub(crate) use self::folder::Folder;
use crate::{
    error::{Error, Result},
    format::{
        config::{Config, Unusable, VERSION},
        key::Key,
        manifest::{Manifest, SUMMARY_BYTES, Summary, open_summary},
        names::{
            BackupId, CHECKS, CONFIG, DAMAGED, DamageMarker, Kind, LOCKS, ManifestName, PackId,
            random,
        },
    },
    key_file,
    store::{Place, Store},
};

const MAX_CONFIG_BYTES: u64 = 4096;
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
}

/// What [`Repository::init`] has done.
#[non_exhaustive]
pub struct Initialized {
    /// The repository.
    pub repository: Repository,
    /// The key file was created.
    pub is_key_new: bool,
    /// The number of backups that were there, but lacked the object `config`.
    pub found_backups: usize,
}

/// A backup in a listing.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Backup {
    /// The ID.
    pub id: BackupId,
    /// The volume, the snapshot and the sizes.
    pub summary: Summary,
    pub(crate) object: ManifestObject,
}

/// The backups of a repository.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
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
    /// Creates a repository, and the key file if it does not exist.
    ///
    /// # Errors
    /// If `place` has a repository already, or it or the key file cannot be written.
    pub async fn init(world: &World, place: &Place, key_file: &Path) -> Result<Initialized> {
        let store = Store::open(world, place)?;
        if store.get_range(CONFIG, 0..MAX_CONFIG_BYTES).await?.is_some() {
            return Err(Error::Invalid(format!(
                "{store} is a repository already, or has another file named {CONFIG}: choose \
                 another place"
            )));
        }
        let found_backups = store.list(Kind::Backup.folder()).await?.len();
        let (key, is_key_new) = match found_backups {
            0 => key_file::read_or_create(world, key_file)?,
            _ => (key_file::read_key(world, key_file)?, false),
        };
        let mut config = Config::new(random(world.rng()), &key);
        let mut repository = Self::new(world, store, key, &config);
        if found_backups > 0 {
            let backups = repository.list().await?.backups;
            if backups.is_empty() {
                return Err(Error::WrongKey(repository.to_string()));
            }
            // The clusters know the repository by its ID.
            let mut ids =
                backups.iter().filter_map(|it| hex::decode(it.summary.repository.as_ref()?));
            if let Some(id) = ids.next_back() {
                config = Config::new(id, &repository.key);
                repository.id = config.id.as_str().into();
            }
        }
        if let Some(directory) = place.directory() {
            // A full disk has no space for a directory, and `prune` must still get its lock.
            for folder in [LOCKS, DAMAGED, CHECKS] {
                create_directories(world, &directory.join(folder)).map_err(|error| {
                    Error::Storage(format!("cannot create {repository}: {error}"))
                })?;
            }
        }
        repository.store.put(CONFIG, config.encode().into()).await?;
        Ok(Initialized { repository, is_key_new, found_backups })
    }

    /// Opens a repository. Writes nothing.
    ///
    /// # Errors
    /// If there is none at `place`, a later release has written it, or the key is wrong.
    pub async fn open(world: &World, place: &Place, key: Key) -> Result<Self> {
        Self::on_store(world, Store::open(world, place)?, key).await
    }

    pub(crate) async fn on_store(world: &World, store: Store, key: Key) -> Result<Self> {
        let remedy = "`plumeria backup init` with the same key file writes it again";
        let Some(bytes) = store.get_range(CONFIG, 0..MAX_CONFIG_BYTES).await? else {
            if store.list(Kind::Backup.folder()).await?.is_empty() {
                return Err(Error::Invalid(format!(
                    "{store} is no backup repository: `plumeria backup init` creates one"
                )));
            }
            return Err(Error::Damaged(format!("{store} lacks the object {CONFIG}: {remedy}")));
        };
        match Config::decode(&bytes) {
            Ok(config) if config.accepts(&key) => Ok(Self::new(world, store, key, &config)),
            Ok(_) => Err(Error::WrongKey(store.to_string())),
            Err(Unusable::Version(version)) => Err(Error::Invalid(format!(
                "{store} has format version {version}, and this release knows version {VERSION}: \
                 upgrade Plumeria"
            ))),
            Err(Unusable::Damaged) => Err(Error::Damaged(format!(
                "{CONFIG} in {store} is damaged, or another program's. If this is a repository, \
                 remove that object, and {remedy}"
            ))),
        }
    }

    pub(crate) fn new(world: &World, store: Store, key: Key, config: &Config) -> Self {
        Self { world: world.clone(), store, key: Arc::new(key), id: config.id.as_str().into() }
    }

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
            let name = object.name;
            if let Some(start) = self.store.get_range(&name.to_string(), 0..SUMMARY_BYTES).await? {
                let summary = open_summary(&self.key, name, &start);
                return Ok(Some((object, summary.map(|(summary, _)| summary))));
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
            let name = object.name;
            if let Some(bytes) = self.store.get(&name.to_string(), object.size).await? {
                let key = Arc::clone(&self.key);
                let opened = self.world.blocking(move || Manifest::open(&key, name, &bytes)).await;
                return opened.ok_or_else(|| self.damage(name));
            }
            object = self.find(name).await?.ok_or_else(|| Error::Removed(name.id.to_string()))?;
        }
        Err(self.keeps_changing(object.name))
    }

    pub(crate) async fn save(&self, manifest: Manifest) -> Result<ManifestObject> {
        let (name, key) = (manifest.name, Arc::clone(&self.key));
        let bytes = self.world.blocking(move || manifest.seal(&key)).await;
        let size = bytes.len() as u64;
        self.store.put(&name.to_string(), bytes.into()).await?;
        Ok(ManifestObject { name, size })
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

/// Creates `path` and its parents durably.
fn create_directories(world: &World, path: &Path) -> std::io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !world.disk.exists(folder)).count();
    world.disk.create_dir_all(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|folder| world.disk.sync_dir(folder))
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
}
