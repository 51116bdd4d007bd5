//! A path in a mount, and the same path in each snapshot.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
};
use fs::{InodeNo, ListedSnapshot, SnapshotListing};
use runtime::{canonicalize_existing, control};
use rustix::io::Errno;

use crate::{
    marker::{self, Marker},
    node::Node,
};

/// A path whose past is wanted. It need not exist.
pub struct Subject {
    /// The mount point above the path.
    pub mountpoint: PathBuf,
    /// The snapshots of the volume, oldest first, without those for undoing.
    pub snapshots: Vec<ListedSnapshot>,
    /// The snapshots that were taken before a restore, oldest first. Only a user chooses one.
    pub undo_snapshots: Vec<ListedSnapshot>,
    /// Whether the volume has a schedule.
    pub is_scheduled: bool,
    pub(crate) root: Node,
    /// The path from the mount point.
    pub(crate) inside: PathBuf,
}

impl Subject {
    /// Finds the mount of `path`, which must answer within `timeout`. A symbolic link in the last
    /// component is not followed.
    pub fn locate(path: &Path, timeout: Duration) -> Outcome<Self> {
        let owned = path.to_owned();
        let located = control::with_timeout(timeout, move || Self::locate_now(&owned));
        located.or_fail(Kind::Unreachable, || format!("cannot find {}", path.display()))?
    }

    fn locate_now(path: &Path) -> Outcome<Self> {
        let shown = path.display();
        let cannot = || format!("cannot find {shown}");
        let (existing, rest) = split_existing(path).or_fail(Kind::Usage, cannot)?;
        let mount = mount_table::containing(&existing)?;
        let outside = || Failure::usage(format!("{shown} is not inside a Plumeria mount"));
        let mountpoint = mount.ok_or_else(outside)?.mountpoint;
        let root = Node::at(&mountpoint).or_fail(Kind::Failed, cannot)?;
        if !root.metadata.is_dir() {
            return Err(Failure::usage(format!(
                "{shown} is a bind mount of a single file: use a path in the original mount"
            )));
        }
        let stat = rustix::fs::stat(&existing).or_fail(Kind::Failed, cannot)?;
        if InodeNo(stat.st_ino).is_in_snapshots() {
            return Err(Failure::usage(format!(
                "{shown} is in a snapshot: pass the path that the file has outside .snapshots"
            )));
        }
        let inside =
            existing.strip_prefix(&mountpoint).unwrap_or(&existing).iter().chain(&rest).collect();
        let listing = list_snapshots(&mountpoint, SnapshotListing::ATTRIBUTE)?;
        let outdated = "its daemon is from an earlier release; run `plumeria reload`";
        let SnapshotListing { is_scheduled, snapshots } =
            listing.ok_or(outdated).or_fail(Kind::Failed, || cannot_list(&mountpoint))?;
        let undo = list_snapshots(&mountpoint, SnapshotListing::UNDO_ATTRIBUTE)?;
        let undo_snapshots = undo.unwrap_or_default().snapshots;
        Ok(Self { mountpoint, snapshots, undo_snapshots, is_scheduled, root, inside })
    }

    /// The snapshot with this name, of either kind.
    pub fn snapshot(&self, name: &str) -> Option<&ListedSnapshot> {
        self.snapshots.iter().chain(&self.undo_snapshots).find(|it| it.name == name)
    }

    /// The directory above the path as it is now. The mount point counts as its own.
    pub(crate) fn parent(&self) -> io::Result<Node> {
        let parent = self.root.descend(self.inside.parent().unwrap_or(Path::new("")))?;
        parent.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The absolute path, with the symbolic links above it resolved as they are now.
    pub fn path(&self) -> PathBuf {
        self.mountpoint.iter().chain(&self.inside).collect()
    }

    /// The file as it is now.
    pub fn current(&self) -> io::Result<Option<Node>> {
        self.root.descend(&self.inside)
    }

    /// The file in `snapshot`.
    pub fn find_in(&self, snapshot: &ListedSnapshot) -> io::Result<Option<Node>> {
        self.root_in(snapshot)?.map_or(Ok(None), |root| root.descend(&self.inside))
    }

    /// The marker of this user's unfinished restore of the path, or of a directory above it.
    pub(crate) fn marker(&self) -> Option<Marker> {
        let (mut directory, mut innermost) = (self.root.duplicate().ok(), None);
        for name in self.inside.iter().chain([marker::ITSELF.as_ref()]) {
            let Some(found) = directory else { break };
            innermost = marker::read(&found, name).or(innermost);
            directory = found.child(name).ok().flatten();
        }
        innermost
    }

    /// The directory of the mount point in `snapshot`.
    pub(crate) fn root_in(&self, snapshot: &ListedSnapshot) -> io::Result<Option<Node>> {
        let name = snapshot.entry_name();
        match self.root.child(name.as_ref())? {
            // A user with write access to the mount point could otherwise forge a snapshot's files.
            Some(found) if !InodeNo(found.metadata.ino()).is_in_snapshots() => {
                let shown = self.mountpoint.join(name);
                Err(io::Error::other(format!("the file {} hides it; rename that", shown.display())))
            }
            found => Ok(found),
        }
    }
}

/// As [`canonicalize_existing`], but a symbolic link at the end belongs to the rest.
fn split_existing(path: &Path) -> io::Result<(PathBuf, PathBuf)> {
    match path.parent().zip(path.file_name()).filter(|_| path.is_symlink()) {
        Some((parent, name)) => Ok((canonicalize_existing(parent)?.0, name.into())),
        None => canonicalize_existing(path),
    }
}

fn cannot_list(mountpoint: &Path) -> String {
    format!("cannot list the snapshots of {}", mountpoint.display())
}

/// `None` if the daemon is too old to know the `attribute`.
fn list_snapshots(mountpoint: &Path, attribute: &str) -> Outcome<Option<SnapshotListing>> {
    let cannot = || cannot_list(mountpoint);
    let (mut all, mut value) = (SnapshotListing::default(), vec![0; 64 << 10]);
    loop {
        let after = all.snapshots.last().map_or(0, |snapshot| snapshot.id);
        let name = format!("{attribute}{after}");
        let length = match rustix::fs::getxattr(mountpoint, name, &mut value[..]) {
            Err(Errno::OPNOTSUPP) => {
                Err("it shows a single snapshot or a backup").or_fail(Kind::Usage, cannot)
            }
            Err(Errno::NODATA) => return Ok(None),
            Err(Errno::IO) => Err("the cluster does not answer").or_fail(Kind::Unreachable, cannot),
            length => length.or_fail(Kind::Failed, cannot),
        }?;
        let part = SnapshotListing::decode(&value[..length]).ok_or("the reply is malformed");
        let part = part.or_fail(Kind::Failed, cannot)?;
        all.is_scheduled = part.is_scheduled;
        if part.snapshots.last().is_none_or(|snapshot| snapshot.id <= after) {
            return Ok(Some(all));
        }
        all.snapshots.extend(part.snapshots);
    }
}
