//! Finds the configuration and the volume that a command's `CLUSTER` argument refers to.
//!
//! `PATH#NAME` stands for the volume `NAME` of the cluster `PATH`, and a path inside a mount for the
//! mounted volume.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use wire::rights::MAIN_VOLUME;

use super::{Client, load, read};
use crate::{
    failure::{Failure, Kind, Outcome},
    mount_table::{self, MountEntry, Origin, split_volume},
};

/// Takes the place of the volume of a dead mount. No volume can have this name, so only the commands
/// that need no volume work.
const UNKNOWN_VOLUME: &str = "(unknown)";

impl Origin {
    /// Reads the configuration, for this volume.
    pub fn client(&self) -> Outcome<Client> {
        Ok(Client::find(self.config())?.on_volume(Some(&self.volume)))
    }
}

impl MountEntry {
    /// Whether this is a mount of the cluster `id`. Sends no request to the daemon.
    pub fn is_of_cluster(&self, id: u128) -> bool {
        Client::find(self.config()).is_ok_and(|client| client.cluster == id)
    }
}

/// The client configuration file of a data directory or a node directory.
fn file_in(dir: &Path) -> Option<PathBuf> {
    let generated = dir.join("run/client.toml");
    if generated.is_file() {
        return Some(generated);
    }
    dir.join("node.toml").is_file().then(|| dir.join("client.toml"))
}

/// The client configuration file and the volume of a mount.
fn locate_mount(mount: &MountEntry) -> (PathBuf, String) {
    match mount.origin() {
        Ok(origin) => (origin.config(), origin.volume),
        Err(failure) => {
            tracing::warn!("{failure}");
            let config = mount.config();
            (file_in(config).unwrap_or_else(|| config.to_owned()), UNKNOWN_VOLUME.to_owned())
        }
    }
}

impl Client {
    /// Reads the configuration of the cluster that `name` refers to: a data directory, a
    /// configuration file, or a path inside a mount.
    pub fn find(name: impl AsRef<Path>) -> Outcome<Self> {
        let (file, volume) = Self::locate(name.as_ref())?;
        let mut client: Self = load(&file)?;
        client.members_file.get_or_insert_with(|| file.with_added_extension("members"));
        Ok(client.on_volume(volume.as_deref()))
    }

    /// This configuration for the volume `name`, if one is given.
    pub fn on_volume(self, name: Option<&str>) -> Self {
        Self { volume: name.map(str::to_owned).or(self.volume), ..self }
    }

    /// The name of the volume to use.
    pub fn volume(&self) -> &str {
        self.volume.as_deref().unwrap_or(MAIN_VOLUME)
    }

    /// The source of a mount of this configuration, which was read from `file`.
    pub fn source(&self, file: &Path) -> PathBuf {
        let mut source = file.as_os_str().to_owned();
        if self.volume() != MAIN_VOLUME {
            source.push(format!("#{}", self.volume()));
        }
        source.into()
    }

    /// The file that [`Client::find`] reads, and the volume if `name` selects one.
    pub fn locate(name: &Path) -> Outcome<(PathBuf, Option<String>)> {
        let (path, volume) = split_volume(name);
        let (file, mounted) = Self::locate_path(path)?;
        Ok((file, volume.map(str::to_owned).or(mounted)))
    }

    fn locate_path(path: &Path) -> Outcome<(PathBuf, Option<String>)> {
        let name = path.display();
        if let Some(file) = file_in(path) {
            return Ok((file, None));
        }
        // Any other file inside a mount stands for the cluster of that mount.
        let is_toml = path.extension().is_some_and(|extension| extension == "toml");
        if path.is_file() && (is_toml || read::<Self>(path).is_ok()) {
            return Ok((path.to_owned(), None));
        }
        if let Ok(path) = path.canonicalize()
            && let Some(mounted) = mount_table::containing(&path)?
        {
            let (file, volume) = locate_mount(&mounted);
            return Ok((file, Some(volume)));
        }
        if path.is_file() {
            return Ok((path.to_owned(), None));
        }
        let generated = path.join("run/client.toml");
        if generated.metadata().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            return Err(Failure::usage(format!(
                "cannot read {name}: permission denied (a data directory is private to its owner)"
            )));
        }
        if path.join("plumeria.toml").is_file() {
            let message = format!(
                "the cluster in {name} is not running: start it with `plumeria dev {} MOUNTPOINT`",
                world::shell::quoted(path)
            );
            return Err(Failure::new(Kind::Unreachable, message));
        }
        let problem = if path.exists() { "is not a cluster" } else { "does not exist" };
        let message = format!(
            "{path:?} {problem}: pass a data directory of `plumeria dev`, a client \
             configuration file, or a path inside a mount"
        );
        Err(Failure::usage(message))
    }
}
