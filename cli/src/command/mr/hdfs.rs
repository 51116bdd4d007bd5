//! Maps the `hdfs:` URIs of a Hadoop command line to paths inside a mount.
//!
//! The path of such a URI counts from the root of the volume. Its host and port are ignored.

use std::path::{Path, PathBuf};

use client::{
    config::Client,
    failure::{Failure, Outcome},
    mount_table::{self, MountEntry},
};
use job::paths::to_path;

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
fn volume_path(word: &str) -> Option<&str> {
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
                "cannot tell which mount {word} refers to: mount the cluster and name it with \
                 --cluster, or use a path instead of the URI"
            ))
        })?;
        Ok(mount.mountpoint.join(to_path(path)))
    }

    /// A mount of the named cluster; else the mount of the output, the mount of the working
    /// directory, or a mount of the only mounted cluster.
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
        Ok(self.nearest(&entries).or(fallback.map(|(_, mount)| mount)).cloned())
    }

    /// The mount that contains the output or, failing that, the working directory.
    fn nearest<'m>(&self, mounts: &'m [MountEntry]) -> Option<&'m MountEntry> {
        let output = to_path(self.output);
        let dirs =
            [output.parent().filter(|_| volume_path(self.output).is_none()), Some(Path::new("."))];
        dirs.into_iter().filter_map(|dir| dir?.canonicalize().ok()).find_map(|dir| {
            let containing = mounts.iter().filter(|mount| dir.starts_with(&mount.mountpoint));
            containing.max_by_key(|mount| mount.mountpoint.components().count())
        })
    }
}
