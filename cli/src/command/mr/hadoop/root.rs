//! Maps the paths of Hadoop's file system to local ones.

use std::path::{Component, Path, PathBuf};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
};
use job::paths::{from_uri, to_path};

use crate::command::mr::hdfs::volume_path;

/// The directory that stands for `hdfs:///`.
pub(super) struct Root(PathBuf);

impl Root {
    /// Fails unless `path` is inside a mount, so that nothing is written to an empty mount point.
    pub(super) fn open(path: &Path) -> Outcome<Self> {
        let shown = path.display();
        let root = path.canonicalize().or_fail(Kind::Usage, || format!("cannot find {shown}"))?;
        if !root.is_dir() || mount_table::containing(&root)?.is_none() {
            let message =
                format!("{shown} is not a directory inside a Plumeria mount: mount the cluster");
            return Err(Failure::usage(message));
        }
        Ok(Self(root))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The local path for a URI or a path of Hadoop. A relative one counts from `/user/NAME`.
    pub(super) fn resolve(&self, word: &str) -> Outcome<PathBuf> {
        let inside = match volume_path(word) {
            Some(path) => to_path(path),
            None if word.starts_with("file:/") || word.contains("://") => {
                return from_uri(&to_path(word));
            }
            None if word.is_empty() => return Err(Failure::usage("a path is empty")),
            None => Path::new("/user").join(user_name()).join(to_path(word)),
        };
        let mut names = PathBuf::new();
        for component in inside.components() {
            match component {
                Component::Normal(name) => names.push(name),
                Component::ParentDir => drop(names.pop()),
                _ => {}
            }
        }
        Ok(self.0.iter().chain(&names).collect())
    }

    /// The path of Hadoop for a local one.
    pub(super) fn display(&self, path: &Path, is_local: bool) -> String {
        match path.strip_prefix(&self.0) {
            Ok(inside) if !is_local => format!("/{}", inside.display()),
            _ => format!("file://{}", path.display()),
        }
    }
}

/// The variables are those that mrjob reads.
fn user_name() -> std::ffi::OsString {
    let name = ["LOGNAME", "USER"].iter().filter_map(std::env::var_os).find(|it| !it.is_empty());
    name.unwrap_or_else(|| rustix::process::getuid().as_raw().to_string().into())
}
