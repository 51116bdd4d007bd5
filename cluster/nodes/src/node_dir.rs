//! The directory that `plumeria init` and `join` create. Every method blocks.
//!
//! | Entry | Contents |
//! |---|---|
//! | `node.lock` | Created first; locked while a command changes or runs the node |
//! | `settings.lock` | Locked while a process changes `node.toml` |
//! | `tls/` | See [`TlsDir`] |
//! | `client.toml`, `ROLE-ID.toml` | Ordinary configuration files |
//! | `ROLE-ID.formatted` | Exists once that server has formatted its data directory |
//! | `node.toml` | [`NodeSettings`]; written last, so its presence means that the node is complete |

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use wire::{NodeId, auth::Grant};
use world::{Disk, File, OpenMode, World};

use crate::{
    error::Error,
    record::{Machine, block_id, disk_of},
    text,
    tls_dir::TlsDir,
};

const SETTINGS_FILE: &str = "node.toml";
const LOCK_FILE: &str = "node.lock";
const SETTINGS_LOCK_FILE: &str = "settings.lock";

/// The contents of `node.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSettings {
    /// The node number.
    pub node: u64,
    /// The ID of the last token that the node joined with. Absent on the cluster's first node.
    pub token: Option<String>,
    /// The IP address that the servers listen on.
    pub listen: IpAddr,
    /// The directories of the block servers, in the order of their IDs. An empty path stands for an
    /// ID that is not in use. [`Self::block_servers`] omits those.
    pub disks: Vec<PathBuf>,
    /// The grants for which configuration files were generated.
    #[serde(with = "text")]
    pub grants: BTreeSet<Grant>,
    /// The coordinator and block servers that the cluster has yet to admit.
    #[serde(with = "text")]
    pub pending: BTreeSet<Grant>,
    /// The name and place of the machine.
    pub machine: Machine,
}

impl NodeSettings {
    /// The ID and the directory of each block server.
    pub fn block_servers(&self) -> impl Iterator<Item = (NodeId, &Path)> {
        let used = self.disks.iter().enumerate().filter(|(_, path)| !path.as_os_str().is_empty());
        used.map(|(disk, path)| (block_id(self.node, disk), path.as_path()))
    }
}

/// A node directory.
#[derive(Clone)]
pub struct NodeDir {
    /// What root creates in the directory belongs to its owner.
    world: World,
    /// The directory itself belongs to whoever creates it.
    plain_disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl NodeDir {
    /// Refers to the directory at `path`, which need not exist.
    #[must_use]
    pub fn new(world: &World, path: &Path) -> Self {
        Self {
            world: world.keeping_owners(),
            plain_disk: Arc::clone(&world.disk),
            path: path.to_owned(),
        }
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of keys and certificates.
    #[must_use]
    pub fn tls(&self) -> TlsDir {
        TlsDir::new(&self.world, &self.path.join("tls"))
    }

    /// The client configuration file.
    #[must_use]
    pub fn client_file(&self) -> PathBuf {
        self.path.join("client.toml")
    }

    /// The configuration file of the process that `grant` names, if it names one.
    #[must_use]
    pub fn role_file(&self, grant: &Grant) -> Option<PathBuf> {
        let (Grant::Coordinator(id) | Grant::Block(id) | Grant::Worker(id)) = grant else {
            return None;
        };
        Some(self.path.join(format!("{}-{id}.toml", grant.kind())))
    }

    /// The processes that have a configuration file, with that file.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn roles(&self) -> Result<Vec<(Grant, PathBuf)>, Error> {
        let role = |path: &PathBuf| {
            let name = path.file_name()?.to_str()?;
            let (role, id) = name.strip_suffix(".toml")?.split_once('-')?;
            let id = NodeId(id.parse().ok()?);
            let grant = match role {
                "coordinator" => Grant::Coordinator(id),
                "block" => Grant::Block(id),
                "worker" => Grant::Worker(id),
                _ => return None,
            };
            Some((grant, self.path.join(name)))
        };
        let entries = self.world.disk.list(&self.path).map_err(Error::io("list", &self.path))?;
        let mut roles: Vec<_> = entries.iter().filter_map(role).collect();
        roles.sort();
        Ok(roles)
    }

    /// Whether the server of `grant` is recorded to have formatted its data directory. Earlier
    /// releases kept no such record.
    #[must_use]
    pub fn is_formatted(&self, grant: &Grant) -> bool {
        self.formatted_file(grant).is_some_and(|file| self.world.disk.exists(&file))
    }

    /// Durably records that the server of `grant` has formatted its data directory.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn record_formatted(&self, grant: &Grant) -> Result<(), Error> {
        match self.formatted_file(grant) {
            Some(file) if !self.world.disk.exists(&file) => {
                self.world.disk.replace(&file, b"").map_err(Error::io("write", &file))
            }
            _ => Ok(()),
        }
    }

    fn formatted_file(&self, grant: &Grant) -> Option<PathBuf> {
        Some(self.role_file(grant)?.with_extension("formatted"))
    }

    /// Whether `init` or `join` has begun to set up this directory.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        [LOCK_FILE, SETTINGS_FILE].iter().any(|name| self.world.disk.exists(&self.path.join(name)))
    }

    /// Creates the directory if necessary, and locks it until the result is dropped.
    ///
    /// # Errors
    /// [`Error::Refused`] if another process holds the lock.
    pub fn lock(&self) -> Result<Arc<dyn File>, Error> {
        self.plain_disk.create_dir_all(&self.path).map_err(Error::io("create", &self.path))?;
        self.try_lock(LOCK_FILE)?.ok_or_else(|| {
            Error::Refused(format!(
                "{} is in use by another `plumeria run`, `init` or `join`: stop that one first",
                self.path.display()
            ))
        })
    }

    /// Excludes other changes of the settings until the result is dropped. Returns `None` if another
    /// process is changing them. A running node holds this lock only briefly.
    ///
    /// # Errors
    /// If the lock file cannot be opened.
    pub fn try_lock_settings(&self) -> Result<Option<Arc<dyn File>>, Error> {
        self.try_lock(SETTINGS_LOCK_FILE)
    }

    fn try_lock(&self, name: &str) -> Result<Option<Arc<dyn File>>, Error> {
        let path = self.path.join(name);
        let opened = self.world.with_private_files().disk.open(&path, OpenMode::Create);
        let file = opened.map_err(Error::io("open", &path))?;
        match file.lock() {
            Ok(()) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(Error::io("lock", &path)(error)),
        }
    }

    /// Reads the settings. Returns `None` until the node is complete.
    ///
    /// # Errors
    /// If the file cannot be read or is damaged.
    pub fn settings(&self) -> Result<Option<NodeSettings>, Error> {
        let path = self.path.join(SETTINGS_FILE);
        let bytes = match self.world.disk.read(&path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(None);
            }
            read => read.map_err(Error::io("read", &path))?,
        };
        let mut settings: NodeSettings = toml::from_slice(&bytes)
            .map_err(|error| Error::Invalid(format!("{} is damaged: {error}", path.display())))?;
        for disk in settings.disks.iter_mut().filter(|disk| !disk.as_os_str().is_empty()) {
            *disk = self.path.join(&*disk);
        }
        Ok(Some(settings))
    }

    /// Replaces the settings.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn store_settings(&self, settings: &NodeSettings) -> Result<(), Error> {
        let disks = settings.disks.iter().map(|disk| self.relative(disk).to_owned()).collect();
        self.store(&self.path.join(SETTINGS_FILE), &NodeSettings { disks, ..settings.clone() })
    }

    /// The form of `path` for the files of this directory. A path inside the directory is relative,
    /// so that the directory can be moved or copied.
    #[must_use]
    pub fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        let inside = path.strip_prefix(&self.path).ok();
        inside.filter(|rest| !rest.as_os_str().is_empty()).unwrap_or(path)
    }

    /// Deletes the files and settings of a block server that has left the cluster, and leaves its
    /// disk as it is. The caller has locked the settings.
    ///
    /// # Errors
    /// If a file cannot be read or changed.
    pub fn forget_block_server(&self, server: NodeId) -> Result<(), Error> {
        let grant = Grant::Block(server);
        // The settings change last, so that an interrupted call is repeated.
        for file in [self.role_file(&grant), self.formatted_file(&grant)].iter().flatten() {
            if self.world.disk.exists(file) {
                self.world.disk.remove(file).map_err(Error::io("remove", file))?;
            }
        }
        let Some(mut settings) = self.settings()? else { return Ok(()) };
        settings.grants.remove(&grant);
        settings.pending.remove(&grant);
        let own = disk_of(server).filter(|(node, _)| *node == settings.node);
        if let Some(path) = own.and_then(|(_, disk)| settings.disks.get_mut(disk)) {
            *path = PathBuf::new();
        }
        self.store_settings(&settings)
    }

    /// Atomically and durably replaces a TOML file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn store(&self, path: &Path, value: &impl Serialize) -> Result<(), Error> {
        let text = toml::to_string(value).map_err(|error| {
            Error::Invalid(format!("cannot encode {}: {error}", path.display()))
        })?;
        self.world.disk.replace(path, text.as_bytes()).map_err(Error::io("write", path))
    }
}
