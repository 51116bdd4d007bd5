//! Finds the configuration and the volume that a command's `CLUSTER` argument refers to.
//!
//! `PATH#NAME` stands for the volume `NAME` of the cluster `PATH`. The source of a mount has that
//! form too, so a path inside a mount stands for the mounted volume.

use std::{
    ffi::OsStr,
    io::ErrorKind,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use wire::{auth::check_volume_name, rights::MAIN_VOLUME};

use super::{Client, load, read};
use crate::failure::{Failure, Kind, Outcome};

/// Removes `#NAME` from the end of `path`, unless a file of that name exists.
fn split_volume(path: &Path) -> (&Path, Option<&str>) {
    let bytes = path.as_os_str().as_bytes();
    let split = bytes.iter().rposition(|byte| *byte == b'#').and_then(|at| {
        let name =
            str::from_utf8(&bytes[at + 1..]).ok().filter(|it| check_volume_name(it).is_ok())?;
        let before = Path::new(OsStr::from_bytes(&bytes[..at]));
        (!path.exists()).then_some((before, Some(name)))
    });
    split.unwrap_or((path, None))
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

    /// Reads the configuration of a mount with this source.
    pub fn of_source(source: &Path) -> Outcome<Self> {
        Ok(Self::find(source)?.on_volume(Some(Self::volume_of_source(source))))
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

    /// The inverse of [`Client::source`], even if the file is gone.
    pub fn volume_of_source(source: &Path) -> &str {
        split_volume(source).1.unwrap_or(MAIN_VOLUME)
    }

    /// The file that [`Client::find`] reads, and the volume if `name` selects one.
    pub fn locate(name: &Path) -> Outcome<(PathBuf, Option<String>)> {
        let (path, volume) = split_volume(name);
        let (file, mounted) = Self::locate_path(path)?;
        Ok((file, volume.map(str::to_owned).or(mounted)))
    }

    fn locate_path(path: &Path) -> Outcome<(PathBuf, Option<String>)> {
        let name = path.display();
        let generated = path.join("run/client.toml");
        if generated.is_file() {
            return Ok((generated, None));
        }
        if path.join("node.toml").is_file() {
            return Ok((path.join("client.toml"), None));
        }
        // Any other file inside a mount stands for the cluster of that mount.
        let is_toml = path.extension().is_some_and(|extension| extension == "toml");
        if path.is_file() && (is_toml || read::<Self>(path).is_ok()) {
            return Ok((path.to_owned(), None));
        }
        if let Ok(path) = path.canonicalize()
            && let Some(mounted) = crate::mount_table::containing(&path)?
        {
            let (file, volume) = split_volume(&mounted.source);
            return Ok((file.to_owned(), Some(volume.unwrap_or(MAIN_VOLUME).to_owned())));
        }
        if path.is_file() {
            return Ok((path.to_owned(), None));
        }
        if generated.metadata().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            return Err(Failure::usage(format!(
                "cannot read {name}: permission denied (a data directory is private to its owner)"
            )));
        }
        if path.join("plumeria.toml").is_file() {
            let message = format!(
                "the cluster in {name} is not running: start it with `plumeria dev {name} MOUNTPOINT`"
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
