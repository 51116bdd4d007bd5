//! Gives what root creates to the owner of its directory, so that a service user can still use it.

use std::{fs::File, io, os::unix::fs::MetadataExt as _, path::Path};

use rustix::fs::{AtFlags, statat};

/// Gives `file`, which is open at `path`, the owner and the group of its directory. Does nothing
/// unless it is root's, and the directory is another user's.
pub(super) fn inherit(file: &File, path: &Path) -> io::Result<()> {
    let own = file.metadata()?;
    let (Some(name), 0, true) = (path.file_name(), own.uid(), rustix::process::geteuid().is_root())
    else {
        return Ok(());
    };
    let directory = File::open(Path::new(".").join(path.with_file_name("")))?;
    let above = directory.metadata()?;
    // That user may have put a link to one of root's files there.
    let named = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let is_only_name = (named.st_dev, named.st_ino) == (own.dev(), own.ino())
        && (own.is_dir() || own.nlink() == 1);
    if above.uid() == 0 || !is_only_name {
        return Ok(());
    }
    std::os::unix::fs::fchown(file, Some(above.uid()), Some(above.gid()))
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt as _, chown, symlink},
    };

    use crate::{Disk as _, OpenMode, real::disk::RealDisk};

    #[test]
    fn as_root_new_entries_get_the_owner_of_their_directory_and_linked_files_do_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("node")).unwrap();
        chown(path("node"), Some(7), Some(8)).unwrap();
        ["one", "two"].iter().for_each(|name| fs::write(path(name), "").unwrap());
        symlink(path("one"), path("node/symbolic")).unwrap();
        fs::hard_link(path("two"), path("node/hard")).unwrap();

        let disk = RealDisk::default().keeping_owners().unwrap().private().unwrap();
        disk.create_private_dir(&path("node/tls"), &[]).unwrap();
        disk.create_dir_all(&path("node/a/b")).unwrap();
        disk.replace(&path("node/tls/key"), b"").unwrap();
        for name in ["node/lock", "node/symbolic", "node/hard"] {
            disk.open(&path(name), OpenMode::Create).unwrap();
        }
        RealDisk::default().replace(&path("node/plain"), b"").unwrap();
        let owner = |name| path(name).metadata().map(|it| (it.uid(), it.gid())).unwrap();
        assert_eq!(["node/tls/key", "node/lock", "node/a/b"].map(owner), [(7, 8); 3]);
        assert_eq!(["one", "two", "node/plain"].map(owner), [(0, 0); 3]);
    }
}
