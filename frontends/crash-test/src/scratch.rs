//! The directory of a test, and the removal of everything that a round leaves on the machine.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use client::config::Client;
use world::{Address, mount_table};

use crate::{
    children::Children,
    plan::SERVERS,
    verdict::{OrToolFailure as _, Step, Verdict},
};

/// The mount points of the workloads. The set-up command and the check use the first.
pub(crate) const MOUNTS: [&str; 2] = ["mnt", "mnt2"];
/// The mount point of `plumeria dev`, which stops with that mount.
pub(crate) const SPARE: &str = "spare";

pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn create(parent: &Path, suffix: u32) -> io::Result<Self> {
        // The mount table has canonical paths.
        let root = parent.canonicalize()?.join(format!("plumeria-crash-test.{suffix:08x}"));
        fs::create_dir(&root)?;
        // Root's workload may switch to another user, as a database server does.
        fs::set_permissions(&root, Permissions::from_mode(0o711))?;
        Ok(Self(root))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The cluster's directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.path("data")
    }

    /// The `pid` or `log` file of one of the cluster's processes.
    pub(crate) fn process_file(&self, name: &str, extension: &str) -> PathBuf {
        self.data().join(format!("run/{name}.{extension}"))
    }

    /// Where the files of `server` are while its directory is a faulty disk.
    pub(crate) fn backing(&self, server: &str) -> PathBuf {
        self.path("disks").join(server)
    }

    /// Kills all processes outside the trees of `spared`, and removes their traces. Only the files in this
    /// directory stay.
    pub(crate) fn shut_down(&self, children: &mut Children, spared: &[u32]) -> Step {
        let disks = SERVERS.map(|server| self.data().join(server));
        let points =
            Vec::from_iter([SPARE].iter().chain(&MOUNTS).map(|it| self.path(it)).chain(disks));
        // A process that waits for a frozen mount cannot exit.
        points.iter().for_each(|point| abort(point));
        let killed = children.kill_all(spared);
        points.iter().try_for_each(|point| detach(point))?;
        if let Ok(client) = Client::find(self.data()) {
            mount_service::crash::remove_records(&client);
            self.remove_sockets_outside(&client);
        }
        self.restore_directories().or_cannot("move the servers' files back")?;
        killed
    }

    /// `plumeria dev` makes a directory elsewhere if this path is too long for a socket.
    fn remove_sockets_outside(&self, client: &Client) {
        if let Some(Address::Unix(socket)) = client.coordinators.first().map(|peer| &peer.address)
            && let Some(dir) = socket.parent()
            && dir.ends_with(format!("plumeria-{:032x}", client.cluster))
        {
            let _ = fs::remove_dir_all(dir);
        }
    }

    /// Puts the files of unmounted faulty disks where `plumeria dev` expects them.
    pub(crate) fn restore_directories(&self) -> io::Result<()> {
        for server in SERVERS {
            let files = self.backing(server).join(faultfs::LIVE);
            if files.exists() {
                fs::rename(files, self.data().join(server))?;
            }
        }
        match fs::remove_dir_all(self.path("disks")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Removes the directory's contents, after [`Self::shut_down`].
    pub(crate) fn clear(&self) -> Step {
        let shown = self.0.display();
        let rows = mount_table::rows().or_cannot("read the mount table")?;
        if let Some(row) = rows.iter().find(|row| row.mounted.path.starts_with(&self.0)) {
            let reason = format!("{} is still mounted", row.mounted.path.display());
            return Err(Verdict::ToolFailed.because(reason));
        }
        let remove = |entry: io::Result<fs::DirEntry>| match entry? {
            entry if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path()),
            entry => fs::remove_file(entry.path()),
        };
        let cleared = fs::read_dir(&self.0).and_then(|mut entries| entries.try_for_each(remove));
        cleared.or_cannot(format_args!("empty {shown}"))
    }

    /// As [`Self::clear`], with the directory.
    pub(crate) fn remove(&self) -> Step {
        self.clear()?;
        fs::remove_dir(&self.0).or_cannot(format_args!("remove {}", self.0.display()))
    }

    pub(crate) fn free_bytes(&self) -> Option<u64> {
        rustix::fs::statvfs(&self.0).ok().map(|it| it.f_bavail.saturating_mul(it.f_frsize))
    }
}

/// Makes all calls on the mount at `point` fail. Its daemon gets no chance to remove its own socket.
fn abort(point: &Path) {
    if let Ok(Some(mounted)) = fuse::mounted(point) {
        mount_service::handover::remove_socket(&mounted);
        let _ = fuse::abort(point);
    }
}

/// Removes any mount at `point`, even if it is busy or its daemon is dead.
pub(crate) fn detach(point: &Path) -> Step {
    abort(point);
    let unmounted = fuse::mounted(point).and_then(|mounted| match mounted {
        Some(_) => fuse::unmount(point, true),
        None => Ok(()),
    });
    unmounted.or_cannot(format_args!("unmount {}", point.display()))
}

/// Removes what the user's commands have mounted inside the mount at `point`, which would keep it busy.
pub(crate) fn detach_below(point: &Path) {
    for mounted in fuse::mounts().unwrap_or_default().iter().rev() {
        if mounted.path.starts_with(point) && mounted.path != point {
            let _ = fuse::unmount(&mounted.path, true);
        }
    }
}
