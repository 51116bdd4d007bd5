//! Gives existing files new names, by hard links and renames.

use std::sync::Arc;

use fs::Fs;
use fuse::{Caller, Entry, Ino, RenameFlags, Result};

use super::MountedFs;
use crate::{
    convert::{caller_in, ino_in, ino_out, rename_mode_in},
    kernel_cache::rights::rules::Change,
};

impl MountedFs {
    pub(super) async fn add_link(&self, ino: Ino, parent: Ino, name: &[u8]) -> Result<Entry> {
        let request = self.replies.name_request(parent, name);
        let link = |fs: Arc<Fs>| async move {
            self.sessions.check_link(ino)?;
            fs.link(ino_in(ino), ino_in(parent), name).await
        };
        let mut entry = self.guarded_change(Change::Link, &[ino, parent], link).await?;
        self.pages.announce_unconditional(&mut entry).await;
        // The kernel would cache these attributes even if a revocation overtook the reply.
        entry.valid_until = self.world.clock.now();
        Ok(self.replies.created_entry(request, &entry))
    }

    pub(super) async fn rename_entry(
        &self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        flags: RenameFlags,
    ) -> Result<()> {
        let mode = rename_mode_in(flags)?;
        let (old, new) = (ino_in(from.0), ino_in(to.0));
        let rename = |fs: Arc<Fs>| async move {
            self.sessions.check_rename(&fs, old, from.1).await?;
            if flags.exchange {
                self.sessions.check_rename(&fs, new, to.1).await?;
            }
            fs.rename_inodes((old, from.1), (new, to.1), mode).await
        };
        let inodes = self.guarded_change(Change::Removal, &[from.0, to.0], rename).await?;
        self.replies.name_moved(from, to, flags.exchange);
        if let Some((source, target)) = inodes {
            self.note_moved(ino_out(source), from, to);
            if let Some(target) = target.filter(|_| flags.exchange) {
                self.note_moved(ino_out(target), to, from);
            }
        }
        Ok(())
    }

    fn note_moved(&self, ino: Ino, from: (Ino, &[u8]), to: (Ino, &[u8])) {
        self.monitor.paths.lock().renamed(ino, to);
        self.lookups.with(ino, |inode| inode.aliases.rename(from, to));
    }

    pub(super) async fn rename_with_whiteout(
        &self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        flags: RenameFlags,
        caller: Caller,
    ) -> Result<()> {
        let mode = rename_mode_in(flags)?;
        let (old, new) = (ino_in(from.0), ino_in(to.0));
        let rename = |fs: Arc<Fs>| async move {
            self.sessions.check_rename(&fs, old, from.1).await?;
            fs.rename_whiteout(old, from.1, new, to.1, mode, caller_in(caller)).await
        };
        self.guarded_change(Change::Removal, &[from.0, to.0], rename).await?;
        // The kernel drops its entry for the old name, as after any rename.
        self.replies.name_moved(from, to, false);
        Ok(())
    }
}
