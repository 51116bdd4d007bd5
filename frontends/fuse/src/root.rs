//! Translates the number of a mount's root directory. The kernel always calls the root 1, whichever
//! directory of the file system it is. All other inode numbers are the same on both sides.

use fuser::INodeNo;

use crate::{Entry, Errno, Ino, Result};

/// The directory of the file system that is mounted.
#[derive(Clone, Copy)]
pub(crate) struct Root(pub(crate) Ino);

impl Root {
    /// The file system's number for an inode in a request.
    pub(crate) fn resolve(self, node: INodeNo) -> INodeNo {
        if node.0 == Ino::ROOT.0 { INodeNo(self.0.0) } else { node }
    }

    /// The kernel's number for `ino`.
    pub(crate) fn node(self, ino: Ino) -> Ino {
        if ino == self.0 { Ino::ROOT } else { ino }
    }

    /// Translates the result of a lookup of `.` or `..`. No other name can lead to the root.
    pub(crate) fn entry(self, mut entry: Entry) -> Result<Entry> {
        if self.0 == Ino::ROOT {
            return Ok(entry);
        }
        if entry.attributes.ino == Ino::ROOT {
            // A file handle from outside the mounted directory has led to the file system's root.
            return Err(Errno::STALE);
        }
        if entry.attributes.ino == self.0 {
            (entry.attributes.ino, entry.attributes.generation) = (Ino::ROOT, 0);
        }
        Ok(entry)
    }
}
