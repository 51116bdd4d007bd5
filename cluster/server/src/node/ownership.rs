//! Gives the disks that root adds to a service user's node to that user.

use std::{
    os::unix::fs::{MetadataExt as _, fchown},
    path::Path,
};

use client::failure::{Kind, OrFail as _, Outcome};
use nodes::NodeDir;
use rustix::fs::{Dir, Mode, OFlags, open};

/// Changes only an empty directory of root's: the node's owner may have named any in its settings.
pub(crate) fn give_empty_disk(node: &NodeDir, disk: &Path) -> Outcome {
    let give = || {
        let owner = node.path().metadata()?;
        if owner.uid() == 0 || !rustix::process::geteuid().is_root() || !disk.exists() {
            return Ok(());
        }
        let directory =
            std::fs::File::from(open(disk, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?);
        let is_foreign =
            |it: &rustix::fs::DirEntry| ![c".", c"..", c"lost+found"].contains(&it.file_name());
        let mut entries = Dir::read_from(&directory)?;
        if directory.metadata()?.uid() != 0
            || entries.any(|it| it.as_ref().map_or(true, is_foreign))
        {
            return Ok(());
        }
        fchown(&directory, Some(owner.uid()), Some(owner.gid()))
    };
    give().or_fail(Kind::Failed, || format!("cannot give {} to the node's owner", disk.display()))
}
