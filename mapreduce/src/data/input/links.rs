//! Resolves symbolic links in input paths. The file system leaves link resolution to the kernel,
//! which jobs bypass.

use std::collections::BTreeSet;

use fs::{InodeNo, Kind};
use serde::{Deserialize, Serialize};

use crate::{
    data::files::{Files, Stat},
    error::Error,
};

/// Maximum number of links in one path, as in Linux. More links are treated as a loop.
const MAX_LINKS: usize = 40;

/// The submitter's mounts, which give links their meaning. Without any, absolute targets count from
/// the root of the file system.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Mounts {
    mounts: Vec<Mount>,
    /// The paths in the file system that other mounts hide from the submitter.
    covered: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mount {
    mountpoint: String,
    /// The directory of the file system that the mount shows; empty for the root.
    root: String,
}

impl Mounts {
    /// Adds a mount of the directory `root`, which is empty for the whole volume.
    pub fn add(&mut self, mountpoint: String, root: String) {
        let mount = Mount { mountpoint, root };
        if !self.mounts.contains(&mount) {
            self.mounts.push(mount);
        }
    }

    /// Notes that another mount hides `path` of the file system.
    pub fn cover(&mut self, path: String) {
        self.covered.insert(path);
    }

    /// The hidden inodes, except those that the job cannot reach anyway.
    pub(crate) async fn covered_inodes(
        &self,
        files: &dyn Files,
    ) -> Result<BTreeSet<InodeNo>, Error> {
        let mut inodes = BTreeSet::new();
        for path in &self.covered {
            match files.stat(path).await {
                Ok(stat) => inodes.extend(stat.map(|stat| stat.ino)),
                Err(fs::Error::NotDirectory | fs::Error::NotPermitted | fs::Error::Denied) => {}
                Err(error) => return Err(Error::files(format!("looking up {path}"), error)),
            }
        }
        Ok(inodes)
    }

    /// The first mount point of the whole volume; empty if there is none.
    #[must_use]
    pub fn whole_volume(&self) -> &str {
        self.mounts.iter().find(|it| it.root.is_empty()).map_or("", |it| &it.mountpoint)
    }

    /// Whether [`Self::whole_volume`] describes all mounts.
    pub(crate) fn is_simple(&self) -> bool {
        self.covered.is_empty() && self.mounts.iter().all(|it| it.mountpoint == self.whole_volume())
    }

    /// Whether `..` of `directory` can be outside the file system.
    fn is_top(&self, directory: &str) -> bool {
        self.mounts.iter().any(|it| it.root == directory && it.mountpoint != "/")
    }

    /// Converts a path on the submitter's host to a path in the file system.
    fn translate(&self, path: &str) -> Option<String> {
        if self.mounts.is_empty() {
            return Some(path.to_owned());
        }
        let inside = self.mounts.iter().filter_map(|mount| {
            let rest = path.strip_prefix(mount.mountpoint.trim_end_matches('/'))?;
            (rest.is_empty() || rest.starts_with('/')).then_some((&mount.root, rest))
        });
        inside.min_by_key(|(_, rest)| rest.len()).map(|(root, rest)| format!("{root}{rest}"))
    }
}

/// Resolves `path`, or returns `None` if it is dangling or loops. No link may leave `mounts`.
pub(crate) async fn follow(
    files: &dyn Files,
    mounts: &Mounts,
    path: &str,
) -> Result<Option<Stat>, Error> {
    match lookup(files, path).await? {
        Some(Stat { kind: Kind::Symlink, .. }) | None => {}
        Some(_) if !mounts.covered.is_empty() => {}
        found => return Ok(found),
    }
    let parts = |path: &str| path.split('/').rev().map(str::to_owned).collect::<Vec<_>>();
    // `rest` is a stack of the remaining components. `at` is the resolved, link-free prefix.
    let (mut rest, mut at, mut links) = (parts(path), String::new(), 0);
    while let Some(part) = rest.pop() {
        match part.as_str() {
            "" | "." => continue,
            ".." if mounts.is_top(&at) => {
                let reason = "a link target is outside the mount".to_owned();
                return Err(Error::Input { path: path.to_owned(), reason });
            }
            ".." => {
                at.truncate(at.rfind('/').unwrap_or(0));
                continue;
            }
            _ => {}
        }
        let next = format!("{at}/{part}");
        if mounts.covered.contains(&next) {
            return Err(covered_error(next));
        }
        let Some(stat) = lookup(files, &next).await? else { return Ok(None) };
        if stat.kind != Kind::Symlink {
            at = next;
            continue;
        }
        links += 1;
        if links > MAX_LINKS {
            return Ok(None);
        }
        let failed = |error| Error::files(format!("reading the link {next}"), error);
        let target = files.read_link(stat.ino).await.map_err(failed)?;
        let target = fs::path::escape(&target);
        if target.starts_with('/') {
            at.clear();
            rest.extend(parts(&mounts.translate(&target).ok_or_else(|| Error::Input {
                path: path.to_owned(),
                reason: format!("link target {target} is outside the file system"),
            })?));
        } else {
            rest.extend(parts(&target));
        }
    }
    lookup(files, if at.is_empty() { "/" } else { &at }).await
}

pub(super) fn covered_error(path: String) -> Error {
    let reason = "another file system is mounted there; unmount it, or choose inputs that avoid it";
    Error::Input { path, reason: reason.to_owned() }
}

async fn lookup(files: &dyn Files, path: &str) -> Result<Option<Stat>, Error> {
    match files.stat(path).await {
        // A component of the path is a link or a regular file.
        Err(fs::Error::NotDirectory) => Ok(None),
        found => found.map_err(|error| Error::files(format!("looking up the input {path}"), error)),
    }
}
