//! Opening files, and how the kernel is to treat each: through its pages, or past them
//! (`docs/decisions/0031-appends-go-past-the-kernels-pages.md`). What is then read and written is not known here.

use fuse::{Entry, Errno, Ino, NewNode, OpenFlags, Opened, Result};

use super::System;
use crate::words::{error_out, ino_in, maker_in};

/// Set in the handle of a file that is read and written past the kernel's pages. Its flags do not tell: fcntl changes them.
const DIRECT: u64 = 1 << 63;

pub(super) const fn is_direct(handle: u64) -> bool {
    handle & DIRECT != 0
}

/// Whether a file opened so can be mapped and written through the mapping, of which the kernel says nothing.
pub(super) const fn can_map(flags: OpenFlags) -> bool {
    flags.read && flags.write
}

impl System {
    /// The pages that the kernel has are right as long as nobody told it to forget them. Only who may have
    /// written is told at close what became of it.
    pub(super) fn opened(&self, flags: OpenFlags, is_new: bool) -> Opened {
        // Through its pages the kernel cuts a write where a page ends, and another mount's append could come in between.
        let appends = flags.write && flags.append;
        // Nor is anything gained by pages of a new file that is only written: they go when its new times are seen.
        let fills = is_new && !flags.read && self.drops_before_writing();
        let direct = flags.direct || appends || fills;
        let handle = self.claims.handle() | if direct { DIRECT } else { 0 };
        Opened { handle, keep_cache: true, direct, skip_flush: !flags.write }
    }

    pub(super) async fn open_file(&self, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        let (fs, ino) = (self.fs(), ino_in(ino));
        let opened =
            if can_map(flags) { fs.open_mapped(ino).await } else { fs.open(ino, false).await };
        opened.map_err(error_out)?;
        Ok(self.opened(flags, false))
    }

    pub(super) async fn create_file(
        &self,
        parent: Ino,
        name: &[u8],
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        let mode = u32::from(new.mode);
        let made = match self.fs().create(ino_in(parent), name, mode, maker_in(&new)).await {
            // Another mount was faster. At this word the kernel looks the name up again, and opens what it finds.
            Err(fs::Error::Exists) if !flags.exclusive => return Err(Errno::STALE),
            made => self.settled(made).await?,
        };
        if can_map(flags) {
            // The kernel has no page of it yet.
            self.fs().map(made.attributes.ino);
        }
        Ok((self.entry(&made), self.opened(flags, true)))
    }
}
