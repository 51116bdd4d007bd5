//! Opening files, and how the kernel is to treat each: through its pages, or past them
//! (`docs/decisions/0031-appends-go-past-the-kernels-pages.md`). What is then read and written is not known here.
//!
//! The kernel opens in two requests, a look-up and an open or a create, and another mount may remove or make the file in
//! between. Told `ESTALE`, the kernel begins anew, but only once: so the second try must not be lost in the same way.

use std::{sync::Arc, time::Duration};

use fuse::{Entry, Ino, NewNode, OpenFlags, Opened, Result};

use super::System;
use crate::convert::{error_out, ino_in, maker_in};

/// Set in the handle of a file that is read and written past the kernel's pages. Its flags do not tell: fcntl changes them.
const DIRECT: u64 = 1 << 63;

/// Set in the handle of a file that was opened for writing.
const WRITABLE: u64 = 1 << 62;

/// How long the kernel may take for its second try.
const RETRY: Duration = Duration::from_secs(1);

pub(super) const fn is_direct(handle: u64) -> bool {
    handle & DIRECT != 0
}

pub(super) const fn is_writable(handle: u64) -> bool {
    handle & WRITABLE != 0
}

/// Whether a file opened so can be mapped and written through the mapping, of which the kernel says nothing.
pub(super) const fn can_map(flags: OpenFlags) -> bool {
    flags.read && flags.write
}

impl System {
    /// The pages that the kernel has are right as long as nobody told it to forget them.
    pub(super) fn opened(&self, flags: OpenFlags, is_new: bool) -> Opened {
        // Through its pages the kernel cuts a write where a page ends, and another mount's append could come in between.
        let appends = flags.write && flags.append;
        // Nor is anything gained by pages of a new file that is only written: they go when its new times are seen.
        let fills = is_new && !flags.read && self.drops_before_writing();
        let direct = flags.direct || appends || fills;
        let marks = if direct { DIRECT } else { 0 } | if flags.write { WRITABLE } else { 0 };
        let handle = self.claims.handle() | marks;
        // Every close must be reported, since closing any descriptor ends a process's POSIX locks.
        Opened { handle, keep_cache: true, direct, skip_flush: false }
    }

    /// The answer to a request about what the kernel has found by its name.
    pub(super) fn found<T>(&self, answer: std::result::Result<T, fs::Error>) -> Result<T> {
        if matches!(answer, Err(fs::Error::Stale)) {
            *self.retries_until.lock() = self.world.clock.now() + RETRY;
        }
        answer.map_err(error_out)
    }

    /// Looks a name up. What a second try may have found is kept open until that must be over.
    pub(super) async fn find(&self, parent: Ino, name: &[u8]) -> Result<fs::Lookup> {
        if self.world.clock.now() >= *self.retries_until.lock() {
            return self.found(self.fs().lookup(ino_in(parent), name).await);
        }
        let found = self.found(self.fs().lookup_open(ino_in(parent), name).await)?;
        if let fs::Lookup::Found(entry) = &found {
            let (fs, ino) = (Arc::clone(&self.fs), entry.attributes.ino);
            let over = self.world.clock.sleep(RETRY);
            self.world.spawn("second try", async move {
                over.await;
                fs.read().release(ino);
            });
        }
        Ok(found)
    }

    pub(super) async fn open_file(&self, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        let (fs, ino) = (self.fs(), ino_in(ino));
        if flags.write {
            // The kernel does not know the immutable and append-only flags.
            self.found(fs.check_open_for_write(ino, flags.append).await)?;
        }
        let opened =
            if can_map(flags) { fs.open_mapped(ino).await } else { fs.open(ino, false).await };
        self.found(opened)?;
        Ok(self.opened(flags, false))
    }

    pub(super) async fn create_unnamed_file(
        &self,
        parent: Ino,
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        let fs = self.fs();
        let made = fs.create_unnamed(ino_in(parent), u32::from(new.mode), maker_in(&new)).await;
        let made = self.found(made)?;
        if can_map(flags) {
            fs.map(made.attributes.ino);
        }
        Ok((self.entry(&made), self.opened(flags, true)))
    }

    pub(super) async fn create_file(
        &self,
        parent: Ino,
        name: &[u8],
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        let request = self.name_request(parent, name);
        let (fs, parent, mode) = (self.fs(), ino_in(parent), u32::from(new.mode));
        let made = if flags.exclusive {
            fs.create(parent, name, mode, maker_in(&new)).await
        } else {
            match fs.create_or_open(parent, name, mode, maker_in(&new), flags.truncate).await {
                // Another mount was faster, and the kernel must see whether the caller may open what that made.
                Err(fs::Error::Exists) => return self.found(Err(fs::Error::Stale)),
                made => made,
            }
        };
        let made = self.settled(made).await?;
        if can_map(flags) {
            // Its lock is exclusive.
            fs.map(made.attributes.ino);
        }
        Ok((self.created_entry(request, &made), self.opened(flags, true)))
    }
}
