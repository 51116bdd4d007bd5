//! Reads the mount table, and removes mounts.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::mount::{UnmountFlags, unmount};

/// The mount points at or below `root`, newest first.
pub fn mount_points(root: &Path) -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mounts")?;
    let table = String::from_utf8_lossy(&table);
    let fields = table.lines().rev().filter_map(|line| line.split(' ').nth(1));
    let paths = fields.map(|field| PathBuf::from(field.replace("\\040", " ")));
    Ok(paths.filter(|path| path.starts_with(root)).collect())
}

/// Whether `path` is a mount point.
pub fn is_mounted(path: &Path) -> io::Result<bool> {
    Ok(mount_points(path)?.iter().any(|mount_point| mount_point == path))
}

/// Detaches a mount, even if it is busy or its daemon is dead.
pub fn detach(path: &Path) -> io::Result<()> {
    if unmount(path, UnmountFlags::DETACH).is_ok()
        || Command::new("fusermount3").arg("-uz").arg(path).status()?.success()
    {
        return Ok(());
    }
    Err(io::Error::other(format!("cannot unmount {}", path.display())))
}
