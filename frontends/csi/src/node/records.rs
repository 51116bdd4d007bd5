//! The state directory. For each shared mount it has the mount point `mounts/KEY`, the record
//! `records/KEY.json` and the lock `records/KEY.lock`.
//!
//! A record is written before the mounts that it lists are made, and changed after they are removed.
//! It is not synced, because no mount survives a crash of the machine. Later releases read the records.

use std::{
    collections::BTreeMap,
    fs::{DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{handle::hashed_name, mount_options::BindFlags};

/// What a shared mount shows, and how. Claims with the same source share a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) volume: String,
    pub(super) options: Vec<String>,
}

impl Source {
    pub(super) fn key(&self) -> String {
        if self.options.is_empty() {
            return self.volume.clone();
        }
        format!("{}+{}", self.volume, hashed_name(&self.options.join(",")))
    }
}

/// A claim on one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Publication {
    pub(super) volume_id: String,
    pub(super) flags: BindFlags,
    pub(super) is_exclusive: bool,
    /// In seconds since 1970.
    pub(super) published_at: i64,
    /// The bind mount was replaced, after a crash or a failure, or because its directory was.
    pub(super) was_interrupted: bool,
}

/// A shared mount and its targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) source: Source,
    pub(super) targets: BTreeMap<PathBuf, Publication>,
}

pub(super) struct StateDir {
    mounts: PathBuf,
    records: PathBuf,
}

impl StateDir {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        let make = |name: &str| {
            DirBuilder::new().recursive(true).mode(0o700).create(root.join(name))?;
            root.join(name).canonicalize()
        };
        Ok(Self { mounts: make("mounts")?, records: make("records")? })
    }

    /// Whether the canonical `path` is in the state directory or above it.
    pub(super) fn overlaps(&self, path: &Path) -> bool {
        [&self.mounts, &self.records]
            .iter()
            .any(|own| path.starts_with(own) || own.starts_with(path))
    }

    pub(super) fn mountpoint(&self, source: &Source) -> PathBuf {
        self.mounts.join(source.key())
    }

    fn file(&self, source: &Source, suffix: &str) -> PathBuf {
        self.records.join(format!("{}.{suffix}", source.key()))
    }

    /// All records, read without their locks.
    pub(super) fn records(&self) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for entry in self.records.read_dir()? {
            let path = entry?.path();
            if path.extension().is_some_and(|suffix| suffix == "json") {
                records.extend(read(&path)?);
            }
        }
        Ok(records)
    }

    /// What is recorded for `target`.
    pub(super) fn find(&self, target: &Path) -> io::Result<Option<(Source, Publication)>> {
        let take = |Record { source, mut targets }| Some((source, targets.remove(target)?));
        Ok(self.records()?.into_iter().find_map(take))
    }

    /// Locks the shared mount of `source`, or returns `None` if it is locked.
    pub(super) fn try_lock(&self, source: &Source) -> io::Result<Option<SharedMount>> {
        let lock_path = self.file(source, "lock");
        let lock = File::options().read(true).append(true).create(true).open(&lock_path)?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => return Ok(None),
            result => result?,
        }
        if lock.metadata()?.nlink() == 0 {
            return Ok(None);
        }
        let record_path = self.file(source, "json");
        let empty = || Record { source: source.clone(), targets: BTreeMap::new() };
        let record = read(&record_path)?.unwrap_or_else(empty);
        let mountpoint = self.mountpoint(source);
        Ok(Some(SharedMount { record, mountpoint, lock, record_path, lock_path }))
    }
}

/// Returns `None` for a record that is missing, or that a crash of the machine has torn.
#[expect(clippy::disallowed_methods, reason = "mounts exist only outside any simulation")]
fn read(path: &Path) -> io::Result<Option<Record>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The exclusive right to change a shared mount, its targets and its record.
pub(super) struct SharedMount {
    pub(super) record: Record,
    pub(super) mountpoint: PathBuf,
    /// A child process that inherits this file keeps the lock if the driver dies.
    pub(super) lock: File,
    record_path: PathBuf,
    lock_path: PathBuf,
}

impl SharedMount {
    #[expect(clippy::disallowed_methods, reason = "mounts exist only outside any simulation")]
    pub(super) fn save(&self) -> io::Result<()> {
        let temporary = self.record_path.with_extension("new");
        std::fs::write(&temporary, serde_json::to_vec(&self.record)?)?;
        std::fs::rename(temporary, &self.record_path)
    }

    /// Removes the files of a shared mount that is not mounted.
    pub(super) fn remove(self) -> io::Result<()> {
        ignore_missing(std::fs::remove_dir(&self.mountpoint))?;
        ignore_missing(std::fs::remove_file(&self.record_path))?;
        std::fs::remove_file(&self.lock_path)
    }
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::Record;

    /// Later releases must read this text, and derive the same key.
    const FIRST_FORMAT: &str = r#"{"source":{"volume":"main","options":["abc"]},"targets":{"/t":{
        "volume_id":"main:/a","is_exclusive":false,"published_at":1,"was_interrupted":false,
        "flags":{"read_only":true,"no_suid":false,"no_dev":false,"no_exec":false}}}}"#;

    #[test]
    fn first_format_is_read() {
        let record: Record = serde_json::from_str(FIRST_FORMAT).unwrap();
        assert_eq!(record.source.key(), "main+ba7816bf8f01cfea414140de5dae2223");
        assert!(record.targets.values().all(|it| it.flags.read_only));
    }
}
