//! Reads the volume's present state for a reader of a snapshot. That ends no other mount's session.

use std::time::Duration;

use bytes::Bytes;
use lockservice::{Mode, Span};

use super::MAX_DEPTH;
use crate::{
    error::Error,
    fs::Fs,
    layout::{
        geometry::InodeNo,
        hash::NameHash,
        inode::{FileType, Timestamp},
        version::Version,
    },
    ops::acl,
    permissions::{Reader, SEARCH, STICKY, UNKNOWN_USER, WRITE},
    prefetch::{region::neighbourhood, without_lock_prefetch},
    txn::{Stop, Tx},
};

/// How often a wait for a lock asks whether its holder has fallen silent. That shows half a lease
/// before the request would end the holder's session.
const SILENCE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The entries that are listed at a time.
const SEARCH_BATCH: usize = 1024;

/// What decides who may use a file.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) uid: u32,
    gid: u32,
    pub(super) mode: u32,
    acl: Vec<u8>,
}

impl Rights {
    pub(super) fn allow(&self, reader: &dyn Reader, wants: u32) -> bool {
        let user = reader.user();
        if user.uid == UNKNOWN_USER {
            // The group's bits or an entry of the ACL may deny what others have.
            return self.acl.is_empty() && self.mode & (wants * 0o011) == wants * 0o011;
        }
        user.may(self.uid, self.gid, self.mode, &self.acl, wants)
    }

    /// Whether `reader` may remove other users' files from this directory.
    pub(super) fn allow_removal(&self, reader: &dyn Reader) -> bool {
        let is_sticky = self.mode & STICKY != 0 && ![0, self.uid].contains(&reader.user().uid);
        !is_sticky && self.allow(reader, WRITE | SEARCH)
    }
}

/// A file that has a name, in a snapshot or in the volume.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Named {
    /// Its number on the disk.
    pub(super) ino: InodeNo,
    /// Tells it from the other files that have had this number.
    pub(super) identity: (u32, Timestamp),
    pub(super) kind: Option<FileType>,
    /// Changes with its names and its rights. `None` for a directory, whose entries change it too.
    pub(super) ctime: Option<Timestamp>,
    /// Of a directory.
    pub(super) parent: InodeNo,
    pub(super) rights: Rights,
}

impl Named {
    fn read(tx: &mut Tx<'_>, ino: InodeNo) -> Result<Option<Self>, Stop> {
        let inode = tx.inode(ino)?;
        if inode.is_free() || inode.links == 0 {
            return Ok(None);
        }
        let acl = tx.xattr(ino, acl::ACCESS)?.unwrap_or_default();
        let inode = tx.inode(ino)?;
        let kind = inode.file_type();
        Ok(Some(Self {
            ino,
            identity: (inode.generation, inode.btime),
            kind,
            ctime: (kind != Some(FileType::Directory)).then_some(inode.ctime),
            parent: inode.parent,
            rights: Rights {
                uid: inode.uid,
                gid: inode.gid,
                mode: inode.mode & (STICKY | 0o777),
                acl,
            },
        }))
    }

    pub(super) fn is_directory(&self) -> bool {
        self.kind == Some(FileType::Directory)
    }
}

impl Fs {
    /// `None` if no file with a name has the number `ino`.
    pub(super) async fn named(&self, ino: InodeNo) -> Result<Option<Named>, Error> {
        let mut never_used = false;
        let read = self.read_gently(ino, |tx| {
            let inode = tx.inode(ino)?;
            never_used = inode.is_free() && inode.version == Version::ZERO;
            Named::read(tx, ino)
        });
        let found = read.await?;
        if never_used && self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_none() {
            // After a revert, the segment may be unused. See `Fs::lookup_inode`.
            for span in neighbourhood(ino) {
                self.ctx.locks.give_up(span).await?;
            }
        }
        Ok(found)
    }

    /// `file`, and the directories from `directory` up to `top`. `None` unless all of them are cached.
    pub(super) async fn cached_path(
        &self,
        file: InodeNo,
        directory: InodeNo,
        top: InodeNo,
    ) -> Result<Option<Vec<Named>>, Error> {
        let read = |tx: &mut Tx<'_>| {
            let mut path = Vec::new();
            let mut ino = file;
            while path.len() < MAX_DEPTH {
                let found = Named::read(tx, ino).ok()??;
                let above = if found.is_directory() { found.parent } else { directory };
                path.push(found);
                if ino == top {
                    return Some(path);
                }
                ino = Some(above).filter(|above| *above != ino)?;
            }
            None
        };
        self.driver.run(|tx| Ok(read(tx))).await
    }

    /// The entry `name` of `directory`.
    pub(super) async fn named_entry(
        &self,
        directory: InodeNo,
        name: &[u8],
    ) -> Result<Option<Named>, Error> {
        match self.read_gently(directory, |tx| tx.find(directory, name)).await? {
            Some((ino, _)) => self.named(ino).await,
            None => Ok(None),
        }
    }

    /// A name of `ino` among about the first `limit` entries of `directory`.
    pub(super) async fn name_in(
        &self,
        directory: InodeNo,
        ino: InodeNo,
        limit: usize,
    ) -> Result<Option<Bytes>, Error> {
        let mut from = NameHash(0);
        for _ in 0..limit / SEARCH_BATCH {
            let list = |tx: &mut Tx<'_>| tx.list(directory, &mut { from }, SEARCH_BATCH);
            let entries = self.read_gently(directory, list).await?;
            if let Some(found) = entries.iter().find(|entry| entry.ino == ino) {
                return Ok(Some(found.name.clone()));
            }
            let Some(last) = entries.get(SEARCH_BATCH - 1) else { break };
            from = last.hash;
        }
        Ok(None)
    }

    /// Runs `read`, which needs only the lock of `ino`, unless a silent mount holds that.
    async fn read_gently<T: Send>(
        &self,
        ino: InodeNo,
        read: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        let locks = &self.ctx.locks;
        let is_held = || locks.held(ino.lock(), Mode::Shared).is_some();
        let is_blocked = async || {
            let span = vec![Span::one(ino.lock())];
            !is_held() && locks.without_silent_holders(span, Mode::Shared).await.is_empty()
        };
        if !is_held() {
            Box::pin(self.prefetcher.prefetch_neighbourhood(ino)).await;
            if is_blocked().await {
                return Err(Error::SilentHolder);
            }
        }
        let found_silent = async {
            while !is_blocked().await {
                self.ctx.world.clock.sleep(SILENCE_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            result = without_lock_prefetch(self.driver.run(read)) => result,
            () = found_silent => Err(Error::SilentHolder),
        }
    }
}
