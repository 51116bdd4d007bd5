//! The interface through which a file system hands over the data that it cannot write.

use crate::state::unsaved::UnsavedFile;

/// Keeps file data outside the volume. Its methods must neither wait nor call the file system.
pub trait Keeper: Send + Sync {
    /// Takes a file whose changes the file system is about to drop.
    fn keep(&self, file: UnsavedFile);

    /// Takes pages of a shared mapping that have come too late. They are newer than what
    /// [`Self::keep`] may have got of the same file.
    fn keep_late_pages(&self, pages: UnsavedFile);
}
