//! Passes a mount to another daemon, with the record of what the kernel has cached. The kernel's
//! caches stay valid, provided that the caller also passes the file system's locks without a gap.

use std::{
    os::fd::{BorrowedFd, OwnedFd},
    path::Path,
    sync::Arc,
};

use fs::{Fs, InodeNo, KernelCache as _, handover::FsState};
use fuse::{ConnectionState, ExtraOptions, Ino, Options};
use prost::Message as _;
use world::{Time, World};

use crate::{
    convert::ino_in,
    descriptors::DescriptorTable,
    error::Error,
    filesystem::MountedFs,
    kernel_cache::{
        inodes::{cached_file::RangeState, known_rights::KnownRights},
        range::FileRange,
        timing::REPLY_DELAY,
    },
    lifecycle::{Mount, new_mounted_fs},
    paths::Paths,
    saved::{SavedMount, SavedRange},
};

/// The format of the state that this release saves. It changes only when an earlier release would
/// misread the state, and not for a field that may be ignored.
pub const FORMAT: u32 = 1;
/// The oldest format that this release reads.
pub const OLDEST_FORMAT: u32 = 1;

/// Everything that a daemon passes to its successor, besides the FUSE device.
pub struct MountState {
    connection: ConnectionState,
    fs: FsState,
    pub(crate) descriptors: DescriptorTable,
    pub(crate) saved: SavedMount,
}

impl MountState {
    /// Decodes the result of [`Pause::save`]. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut saved = SavedMount::decode(bytes).ok()?;
        let fs = FsState::decode(&std::mem::take(&mut saved.fs))?;
        let descriptors = DescriptorTable::decode(&saved.descriptors[..]).ok()?;
        Some(Self { connection: saved.connection.take()?, fs, descriptors, saved })
    }

    /// The file system's part.
    #[must_use]
    pub const fn fs(&self) -> &FsState {
        &self.fs
    }
}

/// The old daemon's side of one attempt. Call the methods in their order. If this is dropped before
/// [`Pause::hand_off`], the mount goes on serving.
pub struct Pause<'a> {
    mount: &'a Mount,
    retry_handles: Vec<InodeNo>,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Begun,
    Paused,
    HandedOff,
}

impl Mount {
    /// Begins an attempt to pass the mount to another daemon.
    #[must_use]
    pub const fn begin_pause(&self) -> Pause<'_> {
        Pause { mount: self, retry_handles: Vec::new(), step: Step::Begun }
    }

    /// Begins to serve, after [`take_over`] and the old daemon's [`Pause::hand_off`].
    ///
    /// # Errors
    /// If the FUSE device cannot be used.
    pub fn activate(&self) -> Result<(), Error> {
        Ok(self.session.activate()?)
    }
}

impl<'a> Pause<'a> {
    /// Makes new calls wait, and waits for the running ones. Has no deadline.
    ///
    /// # Errors
    /// If the mount is no longer visible on its mount point.
    pub async fn finish_requests(&mut self) -> Result<(), Error> {
        self.mount.session.pause_requests().await?;
        self.mount.mounted.sessions.held_writes.wait_for_all().await;
        self.retry_handles.extend(self.mount.mounted.stale.take());
        self.step = Step::Paused;
        Ok(())
    }

    /// Waits for the running invalidations, without a deadline. Returns the FUSE device and an encoded
    /// [`MountState`], which includes `fs`.
    #[world::compile_once]
    pub async fn save(&self, fs: &FsState) -> (BorrowedFd<'a>, Vec<u8>) {
        let (session, mounted) = (&self.mount.session, &self.mount.mounted);
        assert_eq!(self.step, Step::Paused, "a running request would change the saved state");
        assert!(mounted.sessions.held_writes.is_empty(), "the successor would lose held writes");
        session.pause_notifications().await;
        let (device, connection) = session.save();
        let (last_handle, lock_records) = mounted.locks.owners.save();
        let directories = mounted.replies.names.lock().save();
        let paths = mounted.monitor.paths.lock().save();
        let estale_retry_until = mounted.stale.until.lock().0;
        let saved = SavedMount {
            connection: Some(connection),
            fs: fs.encode(),
            inodes: mounted.lookups.save(),
            directories,
            root_rights: mounted.lookups.with_rights(Ino::ROOT, |it| it.save()),
            last_handle,
            lock_records,
            retry_handles: self.retry_handles.iter().map(|ino| ino.0).collect(),
            estale_retry_until,
            paths,
            descriptors: mounted.sessions.descriptors.export().encode_to_vec(),
            lost_locks: mounted.sessions.lost_locks.save(),
        };
        (device, saved.encode_to_vec())
    }

    /// Leaves the mount to the successor. Of the [`Mount`], only [`Mount::abort`] may be used then.
    ///
    /// # Errors
    /// If the process has no descriptor left. Nothing is changed then.
    pub fn hand_off(&mut self) -> Result<(), Error> {
        assert_eq!(self.step, Step::Paused, "a running request would get no reply");
        self.mount.session.hand_off()?;
        self.step = Step::HandedOff;
        Ok(())
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        if self.step != Step::HandedOff {
            self.retry_handles.iter().for_each(|ino| self.mount.mounted.stale.release_later(*ino));
            self.mount.session.resume();
        }
    }
}

/// Like [`crate::serve`], for the mount on `path` that another daemon has paused. `fs`
/// must already have that daemon's references. Nothing reaches the kernel before [`Mount::activate`].
///
/// # Errors
/// If the connection cannot be continued. The other daemon can then go on.
#[world::compile_once]
pub async fn take_over(
    world: &World,
    fs: Arc<Fs>,
    path: &Path,
    options: &Options,
    extra: ExtraOptions,
    description: String,
    (device, state): (OwnedFd, &MountState),
) -> Result<Mount, Error> {
    let (saved, extra) = (&state.saved, state.connection.fixed_options(extra));
    let mounted = new_mounted_fs(world, &fs, options, extra, description);
    mounted.lookups.restore(&saved.inodes);
    mounted
        .lookups
        .with_rights(Ino::ROOT, |it| *it = KnownRights::restore(saved.root_rights, false));
    mounted.sessions.descriptors.import(state.descriptors.clone());
    mounted.sessions.lost_locks.restore(&saved.lost_locks);
    mounted.locks.owners.restore(saved.last_handle, &saved.lock_records);
    mounted.replies.names.lock().restore(&saved.directories);
    *mounted.monitor.paths.lock() = Paths::restore(&saved.paths);
    *mounted.stale.until.lock() = Time(saved.estale_retry_until);
    let connection = (device, &state.connection);
    let session = fuse::take_over(world, mounted.clone(), path, options, connection).await?;
    let mount = Mount::attach(session, mounted, options);
    for inode in &saved.inodes {
        inode.invalid.iter().for_each(|range| restore_range(&mount, Ino(inode.ino), range));
    }
    saved.retry_handles.iter().for_each(|ino| mount.mounted.stale.release_later(InodeNo(*ino)));
    Ok(mount)
}

/// Adds an invalid range, and replaces the task of the old daemon that would have removed it.
fn restore_range(mount: &Mount, ino: Ino, saved: &SavedRange) {
    let MountedFs { world, lookups, .. } = &*mount.mounted;
    let range = FileRange::new(saved.from, saved.to.max(saved.from));
    if saved.is_zeroing {
        let id = lookups.add_invalid(ino, range, RangeState::Zeroing);
        let (lookups, zeroed) = (Arc::clone(lookups), world.clock.sleep(REPLY_DELAY));
        world.spawn("last page zeroed", async move {
            zeroed.await;
            lookups.remove_invalid(ino, id);
        });
        return;
    }
    lookups.add_invalid(ino, range, RangeState::Cached);
    if saved.is_dropping || range == FileRange::ALL {
        let invalidator = Arc::clone(&mount.invalidator);
        world.spawn("finish invalidation", async move {
            invalidator.drop_pages(ino_in(ino), &|| None).await;
        });
    }
}
