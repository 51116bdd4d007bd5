//! Asks the kernel to evict unused inodes, so that the file system can drop its state for them.

use std::os::fd::OwnedFd;

use super::{KernelVersion, Notifier, Shared, report, send};
use crate::types::Ino;

const NOTIFY_PRUNE: i32 = 9;
/// Older kernels evict inodes only when they are short of memory.
const PRUNE_SINCE: KernelVersion = KernelVersion(6, 18);

impl Notifier {
    /// Whether [`Notifier::prune`] has an effect on this kernel.
    #[must_use]
    pub fn can_prune(&self) -> bool {
        self.shared.kernel >= PRUNE_SINCE
    }

    /// Makes the kernel evict those of `inodes` that nothing uses, with their names and pages. It
    /// then sends `FUSE_FORGET` for them. Open files, working directories and mount points stay.
    pub async fn prune(&self, inodes: Vec<Ino>) {
        if self.can_prune()
            && let Ok(done) = self.shared.prunes.push(&(), inodes, Vec::extend)
        {
            // An error means that the notifier was stopped.
            let _ = done.await;
        }
    }
}

impl Shared {
    pub(super) fn serve_prunes(&self, device: &OwnedFd) {
        self.prunes.serve(|(), inodes| {
            // `struct fuse_notify_prune_out`: the count and 12 unused bytes. The inodes follow.
            let mut payload = vec![0; 16];
            payload[..4].copy_from_slice(&(inodes.len() as u32).to_ne_bytes());
            payload.extend(inodes.iter().flat_map(|ino| self.root.node(*ino).0.to_ne_bytes()));
            report("prune", send(device, NOTIFY_PRUNE, &payload));
        });
    }
}
