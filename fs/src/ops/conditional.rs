//! Conditional changes of a directory entry, for servers whose clients hold no locks.

use lockservice::Mode;
use world::Time;

use crate::{
    dir::check_name,
    error::Error,
    fs::Fs,
    layout::{features::Features, geometry::InodeNo},
    txn::{Stop, Tx},
    types::{Attributes, EntryChange, Kind, Node},
};

impl Fs {
    /// Changes `name` in `parent` if `parent` is `top` or below it, and `accepts` returns `true` for
    /// what the name refers to. The checks and the change are one atomic step for all mounts. Returns
    /// whether the conditions held.
    ///
    /// `accepts` may be called repeatedly. It must neither block nor call this file system.
    ///
    /// # Errors
    /// As [`Fs::link`], [`Fs::make`], [`Fs::unlink`] and [`Fs::rmdir`].
    pub async fn change_entry_if(
        &self,
        top: InodeNo,
        (parent, name): (InodeNo, &[u8]),
        change: EntryChange,
        accepts: impl Fn(Option<&Attributes>) -> bool + Send + Sync,
    ) -> Result<bool, Error> {
        check_name(name)?;
        let mut written_back = Vec::new();
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                tx.prepare_change()?;
                tx.hold(parent.lock(), Mode::Exclusive)?;
                if !tx.is_within(top, parent)? {
                    return Ok(false);
                }
                let current = tx.attributes_for_change(parent, name)?;
                if !accepts(current.as_ref()) {
                    return Ok(false);
                }
                match change {
                    EntryChange::Link(ino) => {
                        if current.is_some() {
                            tx.unlink(parent, name)?;
                        }
                        tx.link(ino, parent, name, &mut written_back)?;
                        let inode = tx.inode_mut(ino)?;
                        inode.ctime = inode.mtime;
                    }
                    EntryChange::MakeDirectory(mode, caller) => {
                        tx.make(parent, name, &Node::directory(mode), caller)?;
                    }
                    EntryChange::Remove if current.is_some_and(|it| it.kind == Kind::Directory) => {
                        tx.rmdir(parent, name)?;
                    }
                    EntryChange::Remove => tx.unlink(parent, name)?,
                }
                Ok(true)
            })
            .await
    }
}

impl Tx<'_> {
    /// Whether the directory `dir` is `top` or one of its descendants. A removed one is neither.
    fn is_within(&mut self, top: InodeNo, dir: InodeNo) -> Result<bool, Stop> {
        if self.live(dir)?.links == 0 {
            return Ok(false);
        }
        let mut at = dir;
        while at != top && at != InodeNo::ROOT {
            at = self.live(at)?.parent;
        }
        Ok(at == top)
    }

    /// The attributes of what `name` refers to, under the lock that its removal needs.
    fn attributes_for_change(
        &mut self,
        parent: InodeNo,
        name: &[u8],
    ) -> Result<Option<Attributes>, Stop> {
        let Some((ino, _)) = self.find(parent, name)? else { return Ok(None) };
        self.hold(ino.lock(), Mode::Exclusive)?;
        Ok(Some(self.entry(ino, Time::ZERO)?.attributes))
    }
}
