//! Creates and opens a repository, by way of its object `config`.

use std::{path::Path, sync::Arc};

use world::{World, hex};

use super::{Backup, Repository};
use crate::{
    error::{Error, Result},
    format::{
        config::{Config, FIRST_VERSION, Unusable, VERSION},
        key::Key,
        names::{CHECKS, CONFIG, DAMAGED, Kind, LOCKS, SPARE_BACKUPS, random},
    },
    key_file,
    store::{Place, Store},
};

const MAX_CONFIG_BYTES: u64 = 4096;

/// What [`Repository::init`] has done.
pub struct Initialized {
    /// The repository.
    pub repository: Repository,
    /// The key file was created.
    pub is_key_new: bool,
    /// The number of backups that were there, but lacked the object `config`.
    pub found_backups: usize,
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
        let found_backups = count_manifests(&store).await?;
        let (key, is_key_new) = match found_backups {
            0 => key_file::read_or_create(world, key_file)?,
            _ => (key_file::read_key(world, key_file)?, false),
        };
        let id = hex::encode(&random::<4>(world.rng()));
        let mut repository = Self::new(world, store, key, VERSION, &id);
        if found_backups > 0 && !repository.learn_from_backups().await? {
            return Err(Error::WrongKey(repository.to_string()));
        }
        if let Some(directory) = place.directory() {
            // A full disk has no space for a directory, and `prune` must still get its lock.
            for folder in [LOCKS, DAMAGED, CHECKS] {
                create_directories(world, &directory.join(folder)).map_err(|error| {
                    Error::Storage(format!("cannot create {repository}: {error}"))
                })?;
            }
        }
        repository.write_config().await?;
        Ok(Initialized { repository, is_key_new, found_backups })
    }

    /// Opens a repository. Writes nothing. Without its object `config`, it can only be read.
    ///
    /// # Errors
    /// If there is none at `place`, a later release has written it, or the key is wrong.
    pub async fn open(world: &World, place: &Place, key: Key) -> Result<Self> {
        Self::on_store(world, Store::open(world, place)?, key).await
    }

    pub(crate) async fn on_store(world: &World, store: Store, key: Key) -> Result<Self> {
        let remedy = "`plumeria backup init` with the same key file writes it again";
        let bytes = store.get_range(CONFIG, 0..MAX_CONFIG_BYTES).await?;
        let damage = match bytes.as_deref().map(Config::decode) {
            Some(Ok(config)) if config.accepts(&key) => {
                return Ok(Self::new(world, store, key, config.version, &config.id));
            }
            Some(Ok(_)) => return Err(Error::WrongKey(store.to_string())),
            Some(Err(Unusable::Version(version))) => {
                return Err(Error::Invalid(format!(
                    "{store} has format version {version}, and this release knows those up to \
                     {VERSION}: upgrade Plumeria"
                )));
            }
            Some(Err(Unusable::Damaged)) => format!(
                "{CONFIG} in {store} is damaged, or another program's. If this is a repository, \
                 remove that object, and {remedy}"
            ),
            None if count_manifests(&store).await? == 0 => {
                return Err(Error::Invalid(format!(
                    "{store} is no backup repository: `plumeria backup init` creates one"
                )));
            }
            None => format!("{store} lacks the object {CONFIG}: {remedy}"),
        };
        let mut repository = Self::new(world, store, key, VERSION, &hex::encode(&[0; 4]));
        if !repository.learn_from_backups().await? {
            return Err(Error::Damaged(damage));
        }
        tracing::warn!("{damage}");
        Ok(Self { config_damage: Some(damage.into()), ..repository })
    }

    pub(crate) fn new(world: &World, store: Store, key: Key, version: u32, id: &str) -> Self {
        let (world, key, is_upgraded) = (world.clone(), Arc::new(key), version > FIRST_VERSION);
        Self { world, store, key, id: id.into(), is_upgraded, config_damage: None }
    }

    /// Takes the version and the ID from the backups. Returns whether the key opens any.
    async fn learn_from_backups(&mut self) -> Result<bool> {
        let backups = self.list().await?.backups;
        // The clusters know the repository by its ID.
        let id = |it: &Backup| hex::decode::<4>(it.summary.repository.as_ref()?);
        if let Some(id) = backups.iter().rev().find_map(id) {
            self.id = hex::encode(&id).into();
        }
        self.is_upgraded = backups.iter().any(|it| it.summary.has_spares);
        Ok(!backups.is_empty())
    }

    pub(crate) async fn write_config(&self) -> Result<()> {
        let version = if self.is_upgraded { VERSION } else { FIRST_VERSION };
        let config = Config::new(version, self.id().to_owned(), &self.key);
        self.store.put(CONFIG, config.encode().into()).await
    }
}

async fn count_manifests(store: &Store) -> Result<usize> {
    let originals = store.list(Kind::Backup.folder()).await?.len();
    Ok(originals.max(store.list(SPARE_BACKUPS).await?.len()))
}

/// Creates `path` and its parents durably.
fn create_directories(world: &World, path: &Path) -> std::io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !world.disk.exists(folder)).count();
    world.disk.create_dir_all(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|folder| world.disk.sync_dir(folder))
}
