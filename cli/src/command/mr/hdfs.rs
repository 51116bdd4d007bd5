//! Maps the `hdfs:` URIs of a Hadoop command line to paths inside a mount.
//!
//! The path of such a URI counts from the root of the volume. Its host and port are ignored.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Outcome},
    mount_table::{self, MountEntry},
};
use job::paths::to_path;
use runtime::shows_whole_volume;

/// How long a mount gets to say which directory of the volume it shows.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// What identifies the volume that `hdfs:` URIs refer to.
pub(super) struct Volume<'a> {
    /// The value of `--cluster`.
    pub(super) cluster: Option<&'a str>,
    /// The value of `--volume`.
    pub(super) name: Option<&'a str>,
    /// The value of `-output`.
    pub(super) output: &'a str,
    pub(super) is_local: bool,
}

/// The path of an `hdfs:` URI, without its leading slashes.
pub(super) fn volume_path(word: &str) -> Option<&str> {
    let rest = word.strip_prefix("hdfs:").filter(|rest| rest.starts_with('/'))?;
    let path = match rest.strip_prefix("//") {
        Some(rest) => rest.split_once('/').map_or("", |(_, path)| path),
        None => rest,
    };
    Some(path.trim_start_matches('/'))
}

impl Volume<'_> {
    /// The local path for a word of the command line. Only `hdfs:` URIs change.
    pub(super) fn to_path(&self, word: &str) -> Outcome<PathBuf> {
        let Some(path) = volume_path(word) else { return Ok(to_path(word)) };
        let mount = if self.is_local { None } else { self.mount()? };
        let mount = mount.ok_or_else(|| {
            Failure::usage(format!(
                "cannot tell which mount {word} refers to: mount the whole volume and name it \
                 with --cluster, or use a path instead of the URI"
            ))
        })?;
        Ok(mount.mountpoint.join(to_path(path)))
    }

    /// A mount of a whole volume: of the named cluster; else that of the output, that of the working
    /// directory, or the only one that is mounted.
    fn mount(&self) -> Outcome<Option<MountEntry>> {
        let with_origin = |mount: MountEntry| Some((mount.origin().ok()?, mount));
        let named = self.cluster.map(|cluster| Client::find(to_path(cluster))).transpose()?;
        let mut mounts = mount_table::all()?;
        mounts.retain(|mount| named.as_ref().is_none_or(|it| mount.is_of_cluster(it.cluster)));
        let mut mounts: Vec<_> = mounts.into_iter().filter_map(with_origin).collect();
        mounts.retain(|(origin, _)| self.name.is_none_or(|name| name == origin.volume));
        let fallback = if let Some(named) = named {
            let named = named.on_volume(self.name);
            mounts.iter().find(|(origin, _)| origin.volume == named.volume())
        } else {
            mounts.first().filter(|(one, _)| mounts.iter().all(|(any, _)| any == one))
        };
        let entries: Vec<MountEntry> = mounts.iter().map(|(_, mount)| mount.clone()).collect();
        let chosen = self.nearest(&entries).or(fallback.map(|(_, mount)| mount));
        let Some(chosen) = chosen else { return Ok(None) };
        // For a mount that does not answer or shows a snapshot, the use of the path gives the error.
        if shows_whole_volume(chosen, MOUNT_TIMEOUT) != Ok(false) {
            return Ok(Some(chosen.clone()));
        }
        let volume = chosen.origin()?;
        let mut others =
            mounts.iter().filter(|(origin, _)| *origin == volume).map(|(_, mount)| mount);
        Ok(others.find(|it| shows_whole_volume(it, MOUNT_TIMEOUT) == Ok(true)).cloned())
    }

    /// The mount that contains the output or, failing that, the working directory.
    fn nearest<'m>(&self, mounts: &'m [MountEntry]) -> Option<&'m MountEntry> {
        let output = to_path(self.output);
        let dirs =
            [output.parent().filter(|_| volume_path(self.output).is_none()), Some(Path::new("."))];
        dirs.into_iter().filter_map(|dir| dir?.canonicalize().ok()).find_map(|dir| {
            let containing = mount_table::containing(&dir).ok()??;
            mounts.iter().find(|mount| **mount == containing)
        })
    }
}
