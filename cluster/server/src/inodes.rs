//! The inodes of the file systems that hold a server's directories. Other programs can use them up.

use std::path::Path;

use metrics::{Snapshot, catalog};

/// A start creates fewer files than this.
pub(crate) const INODES_FOR_A_START: u64 = 32;

/// The inodes of one file system.
#[derive(Clone, Copy)]
pub(crate) struct Inodes {
    total: u64,
    free: u64,
}

impl Inodes {
    /// Returns `None` if the file system has no limit, as btrfs does. Blocks.
    pub(crate) fn of(dir: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(dir).ok()?;
        (stat.f_files > 0).then_some(Self { total: stat.f_files, free: stat.f_favail })
    }

    pub(crate) fn collect_metrics(self, dir: &Path, into: &mut Snapshot) {
        let dir = dir.to_string_lossy();
        into.set_labeled(&catalog::DISK_INODES, &dir, self.total);
        into.set_labeled(&catalog::DISK_FREE_INODES, &dir, self.free);
    }
}

/// The beginning of the error of a `server` that cannot start. The system reports a lack of inodes as a
/// lack of space, so this names the first of `dirs` that has too few.
pub(crate) fn cannot_start<'a>(server: &str, dirs: impl IntoIterator<Item = &'a Path>) -> String {
    let lack = dirs.into_iter().find_map(|dir| {
        let free = dir.ancestors().find(|it| it.exists()).and_then(Inodes::of)?.free;
        (free < INODES_FOR_A_START).then(|| {
            format!(
                ", and the file system of {} has {} (remove other programs' files there)",
                dir.display(),
                monitor::format::count(free, "free inode")
            )
        })
    });
    format!("{server} cannot start{}", lack.unwrap_or_default())
}
