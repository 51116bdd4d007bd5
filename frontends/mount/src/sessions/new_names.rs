//! Refuses a new name for a file whose lost changes no call has reported. Programs give a file or a
//! directory its final name to say that it is complete.

use fs::{Fs, InodeNo, Kind};
use fuse::Ino;

use super::{FsResult, LOST_DESCRIPTOR, Sessions};
use crate::{convert::ino_out, descriptors::LossInTree, descriptors::SessionLoss};

impl Sessions {
    /// Fails if `name` in `parent` must not be renamed.
    pub(crate) async fn check_rename(&self, fs: &Fs, parent: InodeNo, name: &[u8]) -> FsResult<()> {
        if !self.descriptors.has_unreported() {
            return Ok(());
        }
        let Some((ino, kind)) = fs.resolve_name(parent, name).await? else { return Ok(()) };
        let ino = ino_out(ino);
        match kind {
            Kind::File => self.check_link(ino),
            Kind::Directory if self.descriptors.take_loss_below(ino, self.generation(ino)) => {
                Err(LOST_DESCRIPTOR)
            }
            _ => Ok(()),
        }
    }

    /// Fails if the file `ino` must not get another name.
    pub(crate) fn check_link(&self, ino: Ino) -> FsResult<()> {
        let has_lost = self.descriptors.is_unreported(ino, self.generation(ino));
        if has_lost { Err(LOST_DESCRIPTOR) } else { Ok(()) }
    }

    /// Makes `loss` fail the next rename of each directory on the paths of its changes.
    pub(super) fn guard_directories(&self, loss: &mut SessionLoss) {
        for lost in loss.changes.keys() {
            let directories = self.monitor.paths.lock().directories_of(*lost);
            for directory in directories {
                loss.below
                    .insert(LossInTree { directory, lost: *lost }, self.generation(directory));
            }
        }
    }
}
