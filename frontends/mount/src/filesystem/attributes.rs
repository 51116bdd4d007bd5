//! Reads and changes of attributes, and the rules of Linux for the setuid and setgid bits.

use std::{sync::Arc, time::Duration};

use fs::{Fs, SETGID};
use fuse::{Attributes, Errno, Ino, Process, Result, SetAttributes, current_call};
use world::{Time, Wall};

use super::{MountedFs, calling_process};
use crate::{
    convert::{error_out, ino_in, set_in},
    kernel_cache::{kernel::Notifier, rights::rules::Change, timing::REPLY_DELAY},
};

impl MountedFs {
    pub(super) async fn get_attributes(
        &self,
        ino: Ino,
        handle: Option<u64>,
        process: Process,
    ) -> Result<(Attributes, Duration)> {
        let received = self.world.clock.now();
        let mut entry = self.announced_entry(ino, handle, process).await?;
        if let Some((write, _)) = handle.and_then(|_| self.pages.overshoot(ino)) {
            Box::pin(self.pages.wait_for_overshoot(ino, write, process)).await;
            entry = Box::pin(self.announced_entry(ino, handle, process)).await?;
        }
        self.replies.current_attributes(ino, &entry, received)
    }

    async fn announced_entry(
        &self,
        ino: Ino,
        handle: Option<u64>,
        process: Process,
    ) -> Result<fs::Entry> {
        let get = |fs: Arc<Fs>| async move {
            let Some(handle) = handle else { return fs.getattr(ino_in(ino)).await };
            self.sessions.check_descriptor(ino, handle)?;
            fs.getattr_for_read(ino_in(ino)).await
        };
        let get = || async move { self.stale.check(self.sessions.retry(&[], get).await) };
        let mut entry = self.replies.verified(ino, get).await?;
        self.replies.refresh_owner(&mut entry, process).await;
        let is_lowering = self.lookups.with(ino, |inode| {
            if handle.is_some() {
                inode.note_size_use();
            }
            inode.file.is_lowering
        });
        let may_be_daemon = |kernel: &Notifier| {
            kernel.is_daemon(process) || kernel.abilities().has_foreign_ids && handle.is_none()
        };
        if is_lowering == Some(true) && self.kernel.notifier.get().is_some_and(may_be_daemon) {
            Box::pin(self.pages.announce_unless_lower(&mut entry)).await;
        } else {
            self.pages.announce(&mut entry).await;
        }
        Ok(entry)
    }

    pub(super) async fn attributes_with_birth_time(
        &self,
        ino: Ino,
    ) -> Result<(Attributes, Option<Wall>, Duration)> {
        let received = self.world.clock.now();
        let get = |fs: Arc<Fs>| async move { fs.statx(ino_in(ino)).await };
        let get = || async move { self.stale.check(self.sessions.retry(&[], get).await) };
        let fs::Statx { mut entry, btime, .. } = self.replies.verified(ino, get).await?;
        self.replies.refresh_owner(&mut entry, calling_process()).await;
        self.pages.announce(&mut entry).await;
        let (attributes, lifetime) = self.replies.current_attributes(ino, &entry, received)?;
        Ok((attributes, Some(btime), lifetime))
    }

    pub(super) async fn set_attributes(
        &self,
        ino: Ino,
        process: Process,
        set: SetAttributes,
        clear_set_id: bool,
    ) -> Result<(Attributes, Duration)> {
        if self.replies.is_refresh(ino, &set) {
            return Box::pin(self.refresh_attributes(ino)).await;
        }
        let (clock, truncates) = (&self.world.clock, set.size.is_some());
        self.lookups.with(ino, |inode| {
            inode.file.note_serialized_request();
            if truncates {
                inode.file.block_write_back(Time::NEVER);
            }
            inode.sharing.note_own_change(clock.now());
        });
        let result = self.change_attributes(ino, process, set, clear_set_id).await;
        if truncates {
            self.lookups.with(ino, |inode| inode.file.block_write_back(clock.now() + REPLY_DELAY));
        }
        result
    }

    /// Serves the SETATTR with which the daemon makes the kernel take a changed owner.
    async fn refresh_attributes(&self, ino: Ino) -> Result<(Attributes, Duration)> {
        let received = self.world.clock.now();
        self.lookups.with(ino, |inode| inode.file.note_serialized_request());
        let get = |fs: Arc<Fs>| async move { fs.getattr(ino_in(ino)).await };
        let mut entry = self.sessions.retry(&[ino], get).await.map_err(error_out)?;
        self.pages.announce_unconditional(&mut entry).await;
        self.replies.note_fetched(&entry, received);
        Ok(self.setattr_reply(ino, entry))
    }

    fn setattr_reply(&self, ino: Ino, mut entry: fs::Entry) -> (Attributes, Duration) {
        let now = self.world.clock.now();
        if !self.kernel.abilities().detects_late_setattr_replies {
            entry.valid_until = now;
        }
        self.lookups.with_rights(ino, |it| it.note_setattr(&entry.attributes, now));
        self.replies.attributes(&entry)
    }

    async fn change_attributes(
        &self,
        ino: Ino,
        process: Process,
        set: SetAttributes,
        clear_set_id: bool,
    ) -> Result<(Attributes, Duration)> {
        self.pages.flush_stores_before_setattr(ino, &set).await;
        let (first, node, ino) = (&self.fs(), ino, ino_in(ino));
        let (resized, clears) = (set.size.is_some(), clear_set_id && set.mode.is_none());
        let apply = |fs: Arc<Fs>, set: SetAttributes| async move {
            self.sessions.check_repeated(node, first, &fs)?;
            // Membership in the previous group decides, and root is exempt.
            let old_gid = match set.gid {
                Some(_) if clears && process.caller().uid != 0 => {
                    Some(fs.getattr(ino).await?.attributes.gid)
                }
                _ => None,
            };
            fs.setattr(ino, set_in(set, clear_set_id)).await.map(|entry| (old_gid, entry))
        };
        let run = |allowed| async move {
            let set = if let Change::Attributes(set) = allowed { set } else { set };
            self.sessions.retry_on(&[node], |fs| apply(fs, set)).await
        };
        let has_descriptor = current_call().is_some_and(|call| call.truncates_descriptor);
        let change = if has_descriptor { Change::Unrestricted } else { Change::Attributes(set) };
        let (fs, (old_gid, mut entry)) = self.rights.guard(process, change, run).await?;
        if set.size == Some(0) {
            // No later sync is about the lost data.
            self.sessions.take_unreported(node);
        }
        // A setgid bit without group execute permission remains. Only group members may keep it.
        if clears
            && entry.attributes.mode & SETGID != 0
            && !process.in_group_or_capable(old_gid.unwrap_or(entry.attributes.gid))
        {
            self.stale.check(fs.strip_privileges(ino, |_| false).await)?;
            entry.attributes.mode &= !SETGID;
            entry.valid_until = self.world.clock.now();
        }
        self.commit_if_sync(&fs).await?;
        if resized && self.synchronous {
            fs.fsync(ino).await.map_err(error_out)?;
        }
        if resized {
            // The kernel blocks write-back during a truncation, so an invalidation could deadlock.
            // It drops all pages itself if the reply changes its size.
            let has_waited = self.pages.announce_extension(node, entry.attributes.size).await;
            if self.pages.size_hints.wait_for_pending().await || has_waited {
                // The lock may have been revoked during the wait.
                entry.valid_until = self.world.clock.now();
            }
            self.pages.note_unconditional_attributes(&entry.attributes);
        } else {
            self.pages.announce_unconditional(&mut entry).await;
        }
        Ok(self.setattr_reply(node, entry))
    }

    /// Clears the setuid and setgid bits for a write without `CAP_FSETID`. Returns whether the mode
    /// changed.
    pub(super) async fn clear_set_id(&self, ino: Ino, process: Process) -> Result<bool> {
        let may_keep_setgid = move |gid| process.in_group_or_capable(gid);
        let strip =
            |fs: Arc<Fs>| async move { fs.strip_privileges(ino_in(ino), may_keep_setgid).await };
        self.sessions.retry(&[ino], strip).await.map_err(error_out)
    }

    pub(super) async fn set_flags(&self, ino: Ino, flags: u32) -> Result<()> {
        let flags = fs::InodeFlags::from_bits(flags).ok_or(Errno::OPNOTSUPP)?;
        let set = |fs: Arc<Fs>| async move {
            self.sessions.check_caller().await?;
            fs.set_flags(ino_in(ino), flags).await
        };
        self.guarded_change(Change::Flags(flags), &[ino], set).await?;
        // The kernel does not know that the ioctl changed the ctime.
        self.pages.invalidate_attributes(ino).await;
        Ok(())
    }
}
