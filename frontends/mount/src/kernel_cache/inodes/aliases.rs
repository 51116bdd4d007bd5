//! Tracks whether the kernel knows an inode under more than one name. A name that has timed out
//! still keeps its inode in the kernel, until memory is short.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use fuse::Ino;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Aliases {
    #[default]
    None,
    /// A hash of the directory and the name.
    One(u32),
    /// Several names, or a file handle.
    Many,
}

impl Aliases {
    pub(crate) fn only((directory, name): (Ino, &[u8])) -> Self {
        let mut hasher = DefaultHasher::new();
        (directory.0, name).hash(&mut hasher);
        Self::One(hasher.finish() as u32)
    }

    pub(crate) fn add(&mut self, other: Self) {
        *self = if [Self::None, other].contains(self) { other } else { Self::Many };
    }

    pub(crate) fn rename(&mut self, from: (Ino, &[u8]), to: (Ino, &[u8])) {
        *self = if *self == Self::only(from) { Self::only(to) } else { Self::Many };
    }
}
