//! What tells the versions of a file apart without reading it.

use fs::Attributes;
use s3s::crypto::{Checksum as _, Md5};
use world::Wall;

/// Changes with a file's data, also if a program restores the mtime. A `chmod` or a rename keeps it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Version {
    ino: u64,
    generation: u64,
    pub(crate) size: u64,
    pub(crate) mtime: Wall,
    /// See [`fs::Handle::stamped_attributes`].
    stamp: Wall,
}

impl Version {
    pub(crate) const fn new((file, stamp): (Attributes, Wall)) -> Self {
        let Attributes { ino, generation, size, mtime, .. } = file;
        Self { ino: ino.0, generation, size, mtime, stamp }
    }

    /// Whether nobody has set the mtime or an attribute in `user.` since the last write.
    pub(crate) fn is_as_written(&self) -> bool {
        self.stamp == self.mtime
    }

    pub(crate) fn hash(&self) -> u128 {
        let Self { ino, generation, size, mtime, stamp } = self;
        let text = format!(
            "{ino} {generation} {size} {}.{} {}.{}",
            mtime.seconds, mtime.nanos, stamp.seconds, stamp.nanos
        );
        u128::from_be_bytes(Md5::checksum(text.as_bytes()))
    }
}
