//! A daemon's own mount. The mount point does not identify the mount: after a lazy unmount,
//! another file system may be mounted on the same path while this daemon still runs.

use std::{
    fs::{File, OpenOptions},
    io::{self, PipeReader, PipeWriter, Write as _},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::retry_on_intr,
};
use tokio::sync::watch;
use world::World;

use crate::{
    Error, MountFlags, Mounted, fusectl, mount_point,
    mount_table::{self, Row},
    no_atime,
};

/// The mount that a session made.
pub(crate) struct OwnMount {
    /// The table row at the time of mounting; `None` if the mount was removed at once.
    row: Option<Row>,
    device: OwnedFd,
    /// The connection's `abort` file in fusectl. An ordinary user has none unless fusectl is
    /// mounted.
    abort_file: Option<File>,
    /// Unset while another process is responsible for the mount.
    is_served: AtomicBool,
    /// Whether there was a [visible path](Self::visible_path) at the last change of the mount table.
    is_visible: AtomicBool,
}

impl OwnMount {
    /// Identifies the mount that was just made on `path` with `device`.
    pub(crate) fn find(path: &Path, device: OwnedFd) -> Result<Self, Error> {
        let rows = mount_table::rows()?;
        let row =
            mount_table::topmost(&rows, path).filter(|row| row.mounted.kind.starts_with("fuse"));
        let abort_file = row.and_then(|row| fusectl::open_abort_file(row.mounted.connection).ok());
        let (is_served, is_visible) = (true.into(), row.is_some().into());
        let own = Self { row: row.cloned(), device, abort_file, is_served, is_visible };
        Ok(if own.is_connected() { own } else { Self { row: None, abort_file: None, ..own } })
    }

    /// The mount as it was when it was made.
    pub(crate) fn mounted(&self) -> Option<&Mounted> {
        self.row.as_ref().map(|row| &row.mounted)
    }

    pub(crate) const fn device(&self) -> &OwnedFd {
        &self.device
    }

    pub(crate) fn is_served(&self) -> bool {
        self.is_served.load(Ordering::SeqCst)
    }

    pub(crate) fn set_served(&self, is_served: bool) {
        self.is_served.store(is_served, Ordering::SeqCst);
    }

    /// The path that leads to this mount, unless it is detached or covered by another.
    pub(crate) fn visible_path(&self) -> Result<Option<PathBuf>, Error> {
        Ok(self.visible(&mount_table::rows()?).map(|row| row.mounted.path.clone()))
    }

    pub(crate) fn is_visible(&self) -> bool {
        self.is_visible.load(Ordering::Relaxed)
    }

    fn visible<'a>(&self, rows: &'a [Row]) -> Option<&'a Row> {
        self.current(rows).filter(|row| mount_table::topmost(rows, &row.mounted.path) == Some(*row))
    }

    /// Sets `noatime` on this mount and its bind mounts, as far as they are not covered.
    fn restore_no_atime(&self, rows: &[Row]) {
        let connection = self.mounted().map(|mounted| mounted.connection);
        let is_wrong = |row: &&Row| {
            Some(row.mounted.connection) == connection
                && row.mounted.kind.starts_with("fuse")
                && !row.flags.no_atime
                && mount_table::topmost(rows, &row.mounted.path) == Some(*row)
        };
        for Row { mounted: Mounted { path, .. }, .. } in rows.iter().filter(is_wrong) {
            if self.is_connected()
                && let Err(error) = no_atime::set(path)
            {
                tracing::debug!(?path, %error, "cannot set noatime on a mount");
            }
        }
    }

    /// Whether the kernel's connection is alive. Its number cannot be reused while it is.
    pub(crate) fn is_connected(&self) -> bool {
        let mut device = [PollFd::new(&self.device, PollFlags::empty())];
        retry_on_intr(|| poll(&mut device, Some(&Timespec::default()))) == Ok(0)
    }

    /// This mount's row in `rows`, which were read before the call.
    fn current<'a>(&self, rows: &'a [Row]) -> Option<&'a Row> {
        let first = self.row.as_ref()?;
        let is_same =
            |row: &&Row| row.id == first.id && row.mounted.connection == first.mounted.connection;
        rows.iter().find(is_same).filter(|_| self.is_connected())
    }

    /// Unmounts this mount if it is still attached and alive. An aborted mount is left in place,
    /// so that programs get errors instead of writing to the directory underneath.
    pub(crate) fn unmount(&self, detach: bool) -> Result<(), Error> {
        let rows = mount_table::rows()?;
        let Some(row) = self.current(&rows).filter(|_| self.is_served()) else { return Ok(()) };
        let path = &row.mounted.path;
        if mount_table::topmost(&rows, path) != Some(row) {
            return Err(Error::Busy(path.clone()));
        }
        match mount_point::unmount(path, detach) {
            Err(Error::NotMounted(_)) => Ok(()),
            other => other,
        }
    }

    /// Aborts the connection, also if the mount is detached or covered by another.
    pub(crate) fn abort(&self) -> Result<(), Error> {
        if !self.is_connected() {
            return Ok(());
        }
        let failed = |error| Error::io("aborting the FUSE connection", error);
        if let Some(mut file) = self.abort_file.as_ref() {
            return file.write_all(b"1").map_err(failed);
        }
        match self.visible_path()? {
            Some(path) => mount_point::abort(&path),
            None => Err(failed(io::Error::other("fusectl is not mounted"))),
        }
    }
}

/// Follows the flags of a mount in the mount table. FUSE has no request for a remount, and so cannot
/// refuse one. With `keeps_no_atime`, the watcher restores `noatime` instead, where the daemon may.
pub(crate) struct FlagWatcher {
    /// `None` while the mount is not attached in this mount namespace.
    pub(crate) flags: watch::Receiver<Option<MountFlags>>,
    /// Closing the pipe ends the thread.
    _stop: PipeWriter,
}

impl FlagWatcher {
    pub(crate) fn start(
        world: &World,
        own: Arc<OwnMount>,
        keeps_no_atime: bool,
    ) -> io::Result<Self> {
        let table = OpenOptions::new().read(true).open(mount_table::MOUNTINFO)?;
        let (stopped, stop) = io::pipe()?;
        let (sender, flags) = watch::channel(own.row.as_ref().map(|row| row.flags));
        let work = move || follow_flags(&own, &table, &stopped, &sender, keeps_no_atime);
        world.tasks.thread("fuse-flags", Box::new(work));
        Ok(Self { flags, _stop: stop })
    }
}

fn follow_flags(
    own: &OwnMount,
    table: &File,
    stopped: &PipeReader,
    sender: &watch::Sender<Option<MountFlags>>,
    keeps_no_atime: bool,
) {
    loop {
        if let Ok(rows) = mount_table::rows() {
            if keeps_no_atime {
                own.restore_no_atime(&rows);
            }
            own.is_visible.store(own.visible(&rows).is_some(), Ordering::Relaxed);
            let flags = own.current(&rows).map(|row| row.flags);
            sender.send_if_modified(|known| std::mem::replace(known, flags) != flags);
        }
        let mut events = [PollFd::new(table, PollFlags::PRI), PollFd::new(stopped, PollFlags::IN)];
        if retry_on_intr(|| poll(&mut events, None)).is_err() || !events[1].revents().is_empty() {
            return;
        }
    }
}
