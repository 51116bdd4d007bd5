//! Removal of single names from the kernel's name cache (its dentries).
//!
//! The kernel takes the parent directory's inode lock for each name. A notification therefore
//! blocks while any call holds that lock, and that call may itself wait for the file system.

use std::{
    os::fd::OwnedFd,
    sync::{Arc, Weak},
};

use world::Time;

use super::{InvalidationTimeout, KernelVersion, Notifier, Shared, queue::Refused, report, send};
use crate::types::Ino;

const NOTIFY_INVAL_ENTRY: i32 = 3;
const FLAG_EXPIRE_ONLY: u32 = 1;
/// Older kernels cannot expire a name and unhash it instead.
const EXPIRE_SINCE: KernelVersion = KernelVersion(6, 2);

/// A cached name that no longer matches the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaleName {
    /// The name within its directory.
    pub name: Box<[u8]>,
    /// Whether the kernel should only look the name up again at its next use. Otherwise the kernel
    /// unhashes the name at once, which also detaches any mount on or below it.
    pub expire_only: bool,
}

/// The queued names of one directory. The caller owns each list, so a caller that stops waiting
/// cancels the names that were not sent yet.
pub(super) type Batches = Vec<Weak<[StaleName]>>;

/// As `Notifier::can_expire_names`, before there is a notifier.
#[must_use]
pub fn kernel_expires_names() -> bool {
    KernelVersion::detect() >= EXPIRE_SINCE
}

impl Notifier {
    /// Removes `names` of `directory` from the kernel's name cache.
    ///
    /// # Errors
    /// [`InvalidationTimeout`] if the directory's inode lock could not be taken before `deadline`.
    pub async fn invalidate_names(
        &self,
        directory: Ino,
        names: Vec<StaleName>,
        deadline: Time,
    ) -> Result<(), InvalidationTimeout> {
        let names: Arc<[StaleName]> = names.into();
        let world = &self.shared.world;
        match self.shared.names.push(&directory, vec![Arc::downgrade(&names)], Batches::extend) {
            Ok(done) => world
                .until(deadline, done)
                .await
                .map(drop)
                .map_err(|_| InvalidationTimeout(directory)),
            Err(Refused::Stopped) => Ok(()),
            Err(Refused::Full) => {
                world.clock.sleep(deadline.since(world.clock.now())).await;
                Err(InvalidationTimeout(directory))
            }
        }
    }

    /// Whether the kernel supports [`StaleName::expire_only`].
    #[must_use]
    pub fn can_expire_names(&self) -> bool {
        self.shared.kernel >= EXPIRE_SINCE
    }
}

impl Shared {
    pub(super) fn serve_names(&self, device: &OwnedFd) {
        self.names.serve(|directory, batches| {
            let _urgency = self.readers.backlog.begin_urgency();
            for batch in batches {
                let names = (0..).map_while(|index| batch.upgrade()?.get(index).cloned());
                for stale in names {
                    report(
                        "name",
                        send(device, NOTIFY_INVAL_ENTRY, &self.encode(*directory, &stale)),
                    );
                }
            }
        });
    }

    /// `struct fuse_notify_inval_entry_out`, followed by the name and a NUL.
    fn encode(&self, directory: Ino, stale: &StaleName) -> Vec<u8> {
        let expire = stale.expire_only && self.kernel >= EXPIRE_SINCE;
        let flags = if expire { FLAG_EXPIRE_ONLY } else { 0 };
        let length = stale.name.len() as u32;
        let parent = self.root.node(directory).0.to_ne_bytes();
        [&parent[..], &length.to_ne_bytes(), &flags.to_ne_bytes(), &stale.name, &[0]].concat()
    }
}
