//! The data directory of a block server: its format version, owner, lock and clean-stop marker.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use wire::Version;
use world::{File, OpenMode, UsedFiles, World};

use super::{
    EngineConfig,
    ballast::{self, Ballast},
    foreign,
    halves::{self, FastHalf},
    index::Index,
    probe::{self, unusable},
};
use crate::bug::Bug;
use crate::{
    ids::ServerId,
    store::{SCRUB_REQUIRED, StoreError},
};

/// The names that a block server creates in its directory.
const ENTRIES: [&str; 24] = [
    ballast::NAME,
    "clean",
    "clean.new",
    "commits",
    "extents",
    super::files::METADATA_DIR,
    halves::RECORD,
    "fast.new",
    "format",
    "format.new",
    "index",
    "index.damaged",
    "index.damaged.new",
    "journal.0",
    "journal.1",
    "journals",
    "lock",
    "map",
    "map.new",
    "members.json",
    halves::LABEL,
    "scrub",
    SCRUB_REQUIRED,
    "scrub.new",
];

/// A locked data directory.
pub(crate) struct Dir {
    pub(crate) path: PathBuf,
    pub(crate) directory: u128,
    pub(crate) was_clean: bool,
    /// Whether the file system can punch holes.
    pub(crate) can_punch: bool,
    /// The extent files, and the replicas of journals.
    used_files: Vec<Arc<UsedFiles>>,
    fast: Option<FastHalf>,
    /// The half that this start has found to be older than the other.
    pub(super) outdated_half: Option<PathBuf>,
    // Held for as long as the directory is used.
    lock: Arc<dyn File>,
}

/// What a data directory holds.
pub(crate) enum Contents {
    /// No block server has formatted the directory.
    Empty,
    /// The directory does not exist, or cannot be read.
    Absent(io::Error),
    /// The directory has this id, but has recorded no volume map. It may never have been used.
    Formatted(u128),
    /// The directory has been used, or holds something that [`Dir::open`] refuses.
    Used,
}

impl Contents {
    /// Examines a directory without changing it. Blocks.
    pub(crate) fn of(world: &World, path: &Path) -> Self {
        let disk = &world.disk;
        match disk.read(&path.join("format")) {
            Ok(_) if disk.exists(&path.join("map")) => Self::Used,
            Ok(bytes) => {
                directory_id(&String::from_utf8_lossy(&bytes)).map_or(Self::Used, Self::Formatted)
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Self::Absent(error),
            Err(_) if disk.exists(&path.join("index")) => Self::Used,
            Err(_) if disk.exists(path) => Self::Empty,
            Err(error) => Self::Absent(error),
        }
    }
}

/// The owner of a formatted data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLabel {
    /// The cluster's ID.
    pub cluster: u128,
    /// The block server.
    pub server: ServerId,
    /// The random id of the directory.
    pub directory: u128,
}

impl DiskLabel {
    /// Reads the label of `dir`, if a block server has formatted that. Blocks.
    #[must_use]
    pub fn read(world: &World, dir: &Path) -> Option<Self> {
        let text = String::from_utf8(world.disk.read(&dir.join("format")).ok()?).ok()?;
        Some(Self {
            cluster: u128::from_str_radix(format_field(&text, "cluster"), 16).ok()?,
            server: ServerId(format_field(&text, "server").parse().ok()?),
            directory: directory_id(&text)?,
        })
    }
}

/// Creates the directory if it is missing, and closes it to group and others.
pub(super) fn make_private(world: &World, path: &Path) -> Result<(), StoreError> {
    world.disk.create_private_dir(path, &ENTRIES).map_err(|error| unusable(path, &error))
}

impl Dir {
    /// Opens or creates the directory.
    pub(crate) fn open(
        world: &World,
        config: &EngineConfig,
        wanted_half: Option<&Path>,
    ) -> Result<Self, StoreError> {
        let (disk, path) = (&world.disk, config.dir.as_path());
        make_private(world, path)?;
        let lock_path = path.join("lock");
        let lock =
            disk.open(&lock_path, OpenMode::Create).map_err(|error| unusable(path, &error))?;
        lock.lock().map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StoreError::Unusable(format!(
                "{} is in use by another block server; stop that one first",
                path.display()
            )),
            _ => probe::lacks(path, "flock", &error),
        })?;
        let format = path.join("format");
        let newest = config.versions.newest;
        let (directory, version) = if disk.exists(&format) {
            let bytes = disk.read(&format).map_err(|error| unusable(&format, &error))?;
            read_format(&bytes, config)?
        } else {
            if disk.exists(&path.join("index")) {
                return Err(StoreError::Unusable(format!(
                    "{} holds data but no format file; it is not a block server's directory, \
                     or it is damaged",
                    path.display()
                )));
            }
            foreign::check(&**disk, path)?;
            foreign::remove(&**disk, path, &[halves::RECORD])
                .map_err(|error| unusable(path, &error))?;
            (random_id(world), None)
        };
        Ballast::release_if_full(&**disk, path).map_err(|error| unusable(path, &error))?;
        let can_punch = probe::probe(&**disk, path, &*lock)?;
        if version != Some(newest) {
            // Upgrade the version before any other write, so that the previous release refuses the
            // directory.
            let text = format!(
                "plumeria block server\nversion {newest}\ncluster {:032x}\nserver {}\n\
                 directory {directory:032x}\n",
                config.cluster, config.server
            );
            disk.replace(&format, text.as_bytes()).map_err(|error| unusable(&format, &error))?;
        }
        // A killed process may have replaced the stamp without a sync, and the map relies on a stamp
        // that was reported to it.
        disk.sync_dir(path).map_err(|error| unusable(path, &error))?;
        let fast = FastHalf::open(&**disk, path, wanted_half)?;
        let (path, used_files) = (path.to_owned(), Vec::new());
        let mut dir = Self {
            path,
            directory,
            was_clean: false,
            can_punch,
            used_files,
            fast,
            outdated_half: None,
            lock,
        };
        dir.compare_halves(world)?;
        dir.move_half(world, config, wanted_half)?;
        dir.was_clean =
            disk.exists(&dir.path.join("clean")) || !disk.exists(&dir.index_dir().join("index"));
        let metadata = dir.index_dir().join(super::files::METADATA_DIR);
        dir.used_files = [dir.path.join("extents"), metadata, dir.index_dir().join("journals")]
            .map(UsedFiles::watch)
            .into();
        Ok(dir)
    }

    pub(super) fn fast_half(&self) -> Option<&Path> {
        self.fast.as_ref().map(|half| &*half.path)
    }

    /// The directory of the index and the journals.
    pub(super) fn index_dir(&self) -> &Path {
        self.fast_half().unwrap_or(&self.path)
    }

    /// An old disk under a current index has the right versions, so only a scrub finds what it lacks.
    fn compare_halves(&mut self, world: &World) -> Result<(), StoreError> {
        if halves::older_stamp(&*world.disk, &self.path, self.fast_half())?.1 == Some(&self.path) {
            tracing::warn!(dir = ?self.path, "the disk is older than its fast half; a scrub repairs it");
            self.outdated_half = Some(self.path.clone());
            self.require_scrub(world)?;
        }
        Ok(())
    }

    /// A server that has data continues where it is if the copy fails.
    fn move_half(
        &mut self,
        world: &World,
        config: &EngineConfig,
        to: Option<&Path>,
    ) -> Result<(), StoreError> {
        let (disk, target) = (&*world.disk, to.unwrap_or(&self.path));
        if self.fast_half() != to {
            let owner = halves::Owner {
                cluster: config.cluster,
                server: config.server,
                directory: self.directory,
                copy: random_id(world),
            };
            match halves::begin_move(world, (&self.path, owner), self.fast_half(), to) {
                Ok(copy) => {
                    self.fast = copy.finish(disk).map_err(|error| unusable(target, &error))?;
                }
                Err(error) if !disk.exists(&self.index_dir().join("index")) => {
                    return Err(unusable(target, &error));
                }
                Err(error) => {
                    tracing::error!(?target, %error, "cannot move the index and the journals");
                }
            }
        }
        let Some(FastHalf { path, lock }) = &self.fast else { return Ok(()) };
        Ballast::release_if_full(disk, path).map_err(|error| unusable(path, &error))?;
        probe::probe(disk, path, &**lock).map(drop)
    }

    /// Removes the clean-stop marker, because a crash can lose data from now on.
    pub(crate) fn clear_clean_marker(&self, world: &World) -> Result<(), StoreError> {
        let clean = self.path.join("clean");
        if world.disk.exists(&clean) && !Bug::CleanMarkStays.is_enabled() {
            world.disk.remove(&clean).map_err(|error| unusable(&clean, &error))?;
            world.disk.sync_dir(&self.path).map_err(|error| unusable(&self.path, &error))?;
        }
        Ok(())
    }

    /// See [`crate::store::Store::probe`]. Writes to deleted files succeed, and are lost at the next
    /// start.
    pub(crate) fn probe(&self, world: &World, index: &dyn Index) -> Result<(), StoreError> {
        for lock in self.fast.iter().map(|half| &half.lock).chain([&self.lock]) {
            let synced = lock.write_all_at(b"\n", 0).and_then(|()| lock.sync());
            probe::unless_full(synced).map_err(|error| super::disk_error(&error))?;
        }
        let of_disk = ["format", "extents"].map(|name| self.path.join(name));
        let journals = ["journal.0", "journal.1"].map(|name| self.index_dir().join(name));
        let of_half =
            self.fast_half().map(|it| [it.join(halves::LABEL), self.path.join(halves::RECORD)]);
        let deleted = (of_disk.into_iter().chain(journals).chain(of_half.into_iter().flatten()))
            .find(|path| !world.disk.exists(path))
            .or_else(|| self.used_files.iter().find_map(|files| files.find_deleted()))
            .or_else(|| index.find_deleted());
        deleted.map_or(Ok(()), |path| {
            Err(StoreError::Unusable(format!(
                "{} is gone: another program has deleted it, or the disk was unmounted",
                path.display()
            )))
        })
    }

    /// Creates [`SCRUB_REQUIRED`] durably.
    pub(super) fn require_scrub(&self, world: &World) -> Result<(), StoreError> {
        let path = self.path.join(SCRUB_REQUIRED);
        let created = world.disk.open(&path, OpenMode::Create);
        created
            .and_then(|_| world.disk.sync_dir(&self.path))
            .map_err(|error| unusable(&path, &error))
    }

    /// Reads the record of the volume map.
    pub(crate) fn map_stamp(&self, world: &World) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(halves::older_stamp(&*world.disk, &self.path, self.fast_half())?.0)
    }

    /// Replaces the record of the volume map.
    pub(crate) fn set_map_stamp(&self, world: &World, stamp: &[u8]) -> Result<(), StoreError> {
        let mut paths =
            [&*self.path].into_iter().chain(self.fast_half()).map(|it| it.join(halves::STAMP));
        paths.try_for_each(|path| {
            world.disk.replace(&path, stamp).map_err(|error| unusable(&path, &error))
        })
    }

    /// Marks the stop as clean.
    pub(crate) fn mark_clean(&self, world: &World) -> Result<(), StoreError> {
        let clean = self.path.join("clean");
        world.disk.replace(&clean, b"stopped\n").map_err(|error| unusable(&clean, &error))
    }
}

pub(super) fn random_id(world: &World) -> u128 {
    let mut bytes = [0; 16];
    world.rng().fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

/// A value in the text of a format file; empty if it is missing.
fn format_field<'a>(text: &'a str, name: &str) -> &'a str {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap_or("")
}

fn directory_id(format: &str) -> Option<u128> {
    u128::from_str_radix(format_field(format, "directory"), 16).ok()
}

/// Validates the format file, and returns the directory's id and format version.
fn read_format(bytes: &[u8], config: &EngineConfig) -> Result<(u128, Option<Version>), StoreError> {
    let EngineConfig { cluster, server, versions, .. } = config;
    let path = config.dir.display();
    let text = String::from_utf8_lossy(bytes);
    let field = |name: &str| format_field(&text, name);
    let refused = |reason: String| Err(StoreError::Unusable(format!("{path} {reason}")));
    if text.lines().next() != Some("plumeria block server") {
        return refused("is not a block server's directory".to_owned());
    }
    let Ok(version) = field("version").parse().map(Version) else {
        return refused("has no format version; it is damaged or predates versioning".to_owned());
    };
    let versions = versions.of_files();
    if !versions.contains(version) {
        return refused(format!("cannot be used: {}", versions.explain_unsupported(version)));
    }
    if field("cluster") != format!("{cluster:032x}") {
        let actual = field("cluster");
        return refused(format!(
            "belongs to cluster {actual}, not to {cluster:032x}: check the data directory"
        ));
    }
    if field("server") != server.to_string() {
        let actual = field("server");
        return refused(format!(
            "belongs to block server {actual}, not to {server}: check the data directory"
        ));
    }
    match directory_id(&text) {
        Some(directory) => Ok((directory, Some(version))),
        None => refused("has a damaged format file".to_owned()),
    }
}
