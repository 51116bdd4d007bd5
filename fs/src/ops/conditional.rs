//! Conditional changes of a directory entry, for servers whose clients hold no locks.

use lockservice::Mode;
use world::Time;

use crate::fs::Fs;
use crate::{
    dir::check_name,
    error::Error,
    layout::{features::Features, geometry::InodeNo},
    txn::{Stop, Tx},
    types::{Attributes, Caller, EntryChange, Kind, Node},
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
        let mut written_back = Vec::new();
        let apply = |tx: &mut Tx<'_>, current: Option<Attributes>| match change {
            EntryChange::Link(ino) => link_over(tx, ino, (parent, name), &mut written_back),
            EntryChange::MakeDirectory(mode, caller) => {
                tx.make(parent, name, &Node::directory(mode), caller).map(drop)
            }
            EntryChange::Remove if current.is_some_and(|it| it.kind == Kind::Directory) => {
                tx.rmdir(parent, name)
            }
            EntryChange::Remove => tx.unlink(parent, name),
        };
        self.change_if(top, (parent, name), accepts, apply).await
    }

    /// Runs `apply` under the conditions of [`crate::Fs::change_entry_if`].
    async fn change_if(
        &self,
        top: InodeNo,
        (parent, name): (InodeNo, &[u8]),
        accepts: impl Fn(Option<&Attributes>) -> bool + Send + Sync,
        mut apply: impl FnMut(&mut Tx<'_>, Option<Attributes>) -> Result<(), Stop> + Send,
    ) -> Result<bool, Error> {
        check_name(name)?;
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                tx.prepare_change()?;
                tx.hold(parent.lock(), Mode::Exclusive)?;
                if !is_within(tx, top, parent)? {
                    return Ok(false);
                }
                let current = attributes_for_change(tx, parent, name)?;
                if !accepts(current.as_ref()) {
                    return Ok(false);
                }
                apply(tx, current).map(|()| true)
            })
            .await
    }
}

/// Each of these changes an entry as [`crate::Fs::change_entry_if`] does.
#[expect(clippy::missing_errors_doc, reason = "they fail as that function")]
impl Fs {
    /// Creates the directory `name` with the mode 777, unless the name exists. It gets the extended
    /// attribute `label`, whose value is made from its attributes.
    #[world::compile_once]
    pub async fn make_labeled_directory(
        &self,
        top: InodeNo,
        (parent, name): (InodeNo, &[u8]),
        caller: Caller,
        label: &[u8],
        value: fn(&Attributes) -> Vec<u8>,
    ) -> Result<bool, Error> {
        let make = |tx: &mut Tx<'_>, _| {
            let ino = tx.make(parent, name, &Node::directory(0o777), caller)?;
            let value = value(&tx.entry(ino, Time::ZERO)?.attributes);
            tx.put_xattr(ino, label, Some(&value)).map(drop)
        };
        self.change_if(top, (parent, name), |now| now.is_none(), make).await
    }

    /// Names a file of `Handle::create_on_credit`. The caller must then delete a copy of the file that
    /// the quota counts, since the usage may exceed the limit until then.
    pub async fn link_on_credit_if(
        &self,
        top: InodeNo,
        (parent, name): (InodeNo, &[u8]),
        file: InodeNo,
        accepts: impl Fn(Option<&Attributes>) -> bool + Send + Sync,
    ) -> Result<bool, Error> {
        let mut written_back = Vec::new();
        let link = |tx: &mut Tx<'_>, _| {
            tx.charge_on_credit(file, parent)?;
            link_over(tx, file, (parent, name), &mut written_back)
        };
        self.change_if(top, (parent, name), accepts, link).await
    }

    /// Moves the file `source` to `name`, if `accepts` holds for that file and for what it replaces.
    /// Both directories must be within `top`. The file keeps its ctime.
    pub async fn move_if(
        &self,
        top: InodeNo,
        (parent, name): (InodeNo, &[u8]),
        source: (InodeNo, &[u8]),
        accepts: impl Fn(&Attributes, Option<&Attributes>) -> bool + Send + Sync,
    ) -> Result<bool, Error> {
        let (mut written_back, mut is_moved) = (Vec::new(), false);
        let (target, (from, old_name)) = ((parent, name), source);
        let apply = |tx: &mut Tx<'_>, replaced: Option<Attributes>| {
            is_moved = false;
            tx.hold(from.lock(), Mode::Exclusive)?;
            let moved = attributes_for_change(tx, from, old_name)?;
            let Some(moved) = moved.filter(|moved| accepts(moved, replaced.as_ref())) else {
                return Ok(());
            };
            is_moved = is_within(tx, top, from)?;
            if is_moved && source != target {
                let (ctime, stamp) = tx.live(moved.ino).map(|it| (it.ctime, it.data_stamp()))?;
                link_over(tx, moved.ino, target, &mut written_back)?;
                tx.order_data_before_name(moved.ino, &mut written_back)?;
                tx.unlink(from, old_name)?;
                tx.inode_mut(moved.ino)?.set_ctime(ctime, stamp);
            }
            Ok(())
        };
        Ok(self.change_if(top, target, |_| true, apply).await? && is_moved)
    }
}

/// See [`EntryChange::Link`].
fn link_over(
    tx: &mut Tx<'_>,
    ino: InodeNo,
    (parent, name): (InodeNo, &[u8]),
    written_back: &mut Vec<InodeNo>,
) -> Result<(), Stop> {
    if tx.find(parent, name)?.is_some() {
        tx.unlink(parent, name)?;
    }
    tx.link(ino, parent, name, written_back)?;
    let inode = tx.inode_mut(ino)?;
    inode.set_ctime(inode.mtime, inode.mtime);
    Ok(())
}

/// Whether the directory `dir` is `top` or one of its descendants. A removed one is neither.
fn is_within(tx: &mut Tx<'_>, top: InodeNo, dir: InodeNo) -> Result<bool, Stop> {
    if tx.live(dir)?.links == 0 {
        return Ok(false);
    }
    let mut at = dir;
    while at != top && at != InodeNo::ROOT {
        at = tx.live(at)?.parent;
    }
    Ok(at == top)
}

/// The attributes of what `name` refers to, under the lock that its removal needs.
fn attributes_for_change(
    tx: &mut Tx<'_>,
    parent: InodeNo,
    name: &[u8],
) -> Result<Option<Attributes>, Stop> {
    let Some((ino, _)) = tx.find(parent, name)? else { return Ok(None) };
    tx.hold(ino.lock(), Mode::Exclusive)?;
    Ok(Some(tx.entry(ino, Time::ZERO)?.attributes))
}
