//! Data directories that only their owner can access.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::Path,
};

/// The permission bits of group and others.
const NON_OWNER: u32 = 0o077;
const STICKY: u32 = 0o1000;

/// See [`crate::Disk::create_private_dir`].
pub(super) fn create_dir(dir: &Path, entries: &[&str]) -> io::Result<()> {
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Not fatal: some file systems have no modes, and only the owner can change a mode.
    if let Err(error) = restrict_dir(dir, entries) {
        tracing::warn!(?dir, %error, "cannot make the data directory private; check its modes");
    }
    Ok(())
}

fn restrict_dir(dir: &Path, entries: &[&str]) -> io::Result<()> {
    let metadata = fs::metadata(dir)?;
    let mut shared = metadata.permissions().mode() & STICKY != 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if entries.iter().any(|own| name == *own) {
            restrict_tree(&entry.path())?;
        } else if name != "lost+found" {
            shared = true;
        }
    }
    if shared { Ok(()) } else { restrict(dir, &metadata) }
}

/// A directory changes after its contents, so a private directory needs no further visit.
fn restrict_tree(path: &Path) -> io::Result<()> {
    let visit = || {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_symlink() || metadata.permissions().mode() & NON_OWNER == 0 {
            return Ok(());
        }
        if metadata.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| restrict_tree(&entry?.path()))?;
        }
        restrict(path, &metadata)
    };
    visit().or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn restrict(path: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let mode = metadata.permissions().mode();
    if mode & NON_OWNER == 0 {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode & !NON_OWNER))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn shared_directory_keeps_other_modes() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("own")).unwrap();
        for name in ["own/file", "foreign"] {
            fs::write(path(name), "").unwrap();
            set_mode(&path(name), 0o644);
        }
        std::os::unix::fs::symlink(path("foreign"), path("own/link")).unwrap();
        set_mode(&path("own"), 0o755);
        set_mode(dir.path(), 0o755);
        create_dir(dir.path(), &["own"]).unwrap();
        let modes = ["", "own", "own/file", "foreign"].map(|name| mode(&path(name)));
        assert_eq!(modes, [0o755, 0o700, 0o600, 0o644]);

        fs::remove_file(path("foreign")).unwrap();
        create_dir(dir.path(), &["own"]).unwrap();
        assert_eq!(mode(dir.path()), 0o700);
        set_mode(dir.path(), 0o1777);
        create_dir(dir.path(), &["own"]).unwrap();
        assert_eq!(mode(dir.path()), 0o1777, "a directory such as /tmp stays open");
    }
}
