//! What a mount that lost its lease leaves to the next session of the same mount.
//!
//! The file system that failed still knows what the kernel has of it: references and open files. If nothing else was lost with
//! the lease, another file system over the same volume takes that over, and the kernel asks that one from then on. When and
//! by whom it is made, and how the kernel comes to ask it, is not known here.

use lockservice::Mode;

use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::{Open, State},
    txn::{After, Stop},
};

impl State {
    /// Whether only the lease is lost when everything in memory is: no change that nobody else has, no advisory lock that
    /// somebody relies on, no failure that a process has still to be told.
    pub(crate) fn is_spare(&self) -> bool {
        let failed = self.inodes.values().any(|slot| slot.failed.is_some());
        // What is on its way to the log is not there.
        let is_logged = self.changed_bytes == 0 && self.pushed >= self.serial;
        is_logged
            && self.dirty.is_empty()
            && self.dirty_bytes == 0
            && self.claims.is_empty()
            && self.untold.is_empty()
            && !failed
    }

    /// What is left when it all goes: what the kernel has of it.
    pub(crate) fn fail(&mut self, error: Error) {
        let spare = error == Error::Expired && self.is_spare();
        let last = std::mem::replace(self, Self::new());
        self.dead = Some(error);
        self.spare = spare;
        self.lookups = last.lookups;
        self.opens = last.opens;
        self.mapped = last.mapped;
    }
}

impl Fs {
    /// Waits until this file system has failed, or was closed. Whether another one can go on in its place: only its lease was
    /// lost.
    pub async fn wait_until_failed(&self) -> bool {
        loop {
            let settled = self.signals.settled.notified();
            {
                let state = self.state.lock();
                if state.dead.is_some() {
                    return state.spare;
                }
            }
            settled.await;
        }
    }

    /// A write that nobody waits for, since it comes from a mapping, has failed: if this file system is over, more than its lease
    /// was lost.
    pub fn note_lost_mmap_write(&self) {
        let mut state = self.state.lock();
        if state.dead.is_some() && std::mem::take(&mut state.spare) {
            tracing::error!("what was written to a mapping is lost: unmount and mount again");
        }
    }

    /// Opens the files that are open on `last`, which is over.
    ///
    /// # Errors
    /// [`Error::Stale`] if one of them is gone; its number may be another file's by now.
    pub async fn reopen(&self, last: &Self) -> Result<(), Error> {
        let opens: Vec<(InodeNo, Open, bool)> = {
            let state = last.state.lock();
            let open =
                |(ino, open): (&InodeNo, &Open)| (*ino, *open, state.mapped.contains_key(ino));
            state.opens.iter().map(open).collect()
        };
        for (ino, open, mapped) in opens {
            self.run(|tx| {
                if mapped {
                    tx.hold(ino.lock(), Mode::Exclusive)?;
                }
                if tx.live(ino)?.generation != open.generation {
                    return Err(Stop::Fail(Error::Stale));
                }
                tx.after.push(After::Opened(ino));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Takes over what the kernel has of `last`, whose files were [reopened](Fs::reopen), as it is now. The kernel may ask
    /// neither of the two meanwhile.
    pub fn inherit(&self, last: &Self) {
        let closed: Vec<InodeNo> = {
            let (mut mine, theirs) = (self.state.lock(), last.state.lock());
            mine.lookups = theirs.lookups.clone();
            let mapped = theirs.mapped.iter().filter(|(ino, _)| theirs.opens.contains_key(ino));
            mine.mapped = mapped.map(|(ino, times)| (*ino, *times)).collect();
            let mut closed = Vec::new();
            for (ino, open) in &mut mine.opens {
                match theirs.opens.get(ino) {
                    Some(still) => open.handles = still.handles,
                    None => closed.push(*ino),
                }
            }
            closed
        };
        closed.into_iter().for_each(|ino| self.release(ino));
    }
}
