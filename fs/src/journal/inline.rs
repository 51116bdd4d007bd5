//! Small writes that are synced go into the log with the record that tells of them, and into their places later with
//! the metadata: a sync is then one write to one chain.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use blockstore::{Durability, Offset};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};

use crate::{
    background::{PARALLEL, REST},
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    txn::{Access, After, MAX_CHANGED, Stop, Tx},
    writeback::job::pieces,
};

/// The most that a file may have to be written for the log to take it: 16 KiB, and what its pages cost besides.
const MOST: u64 = 17 << 10;

impl Fs {
    /// Lets what is to be written of `ino` go into the next record, if it is little. Whether nothing is left to be
    /// written back.
    pub(crate) async fn inline(&self, ino: InodeNo) -> Result<bool, Error> {
        self.run_inner(Access::Plan, |tx| tx.inline(ino)).await
    }

    /// The same for several; returns those of which something is left.
    pub(crate) async fn inline_all(&self, inos: Vec<InodeNo>) -> Result<Vec<InodeNo>, Error> {
        let mut left = Vec::new();
        for ino in inos {
            if !self.inline(ino).await? {
                left.push(ino);
            }
        }
        Ok(left)
    }

    /// Does `work`, which writes to these stretches of files, or discards them, and flushes that. What the log has for
    /// them is not written there meanwhile, and does not count afterwards.
    pub(crate) async fn overtaking<T>(
        &self,
        stretches: &[(Offset, u64)],
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        self.settled(|state| state.inline.hold_back(stretches)).await?;
        let done = work.await;
        let mut state = self.state.lock();
        for (at, length) in stretches {
            let end = Offset(at.0 + length);
            if done.is_ok() {
                let takes = state.inline.supersede(*at, end);
                state.changed_bytes += takes;
                state.serial += u64::from(takes > 0);
            } else {
                state.inline.let_go(*at, end);
            }
        }
        drop(state);
        self.signals.settled.notify_waiters();
        done
    }

    /// Writes pages from the log in place. Those for which the disk has no room stay in the log.
    pub(crate) async fn land(
        &self,
        pages: Vec<(Offset, Bytes)>,
        when: Durability,
    ) -> Result<(), Error> {
        let full = AtomicBool::new(false);
        let none = &full;
        stream::iter(pieces(&pages, &BTreeMap::new()).into_iter().map(Ok::<_, Error>))
            .try_for_each_concurrent(PARALLEL, |(at, data)| async move {
                let length: usize = data.iter().map(Bytes::len).sum();
                let written = self.insist(|| self.place(at, &data, when)).await;
                let refused = written.as_ref().is_err_and(Error::lacks_space);
                self.state.lock().inline.answered(at, Offset(at.0 + length as u64), !refused);
                self.signals.settled.notify_waiters();
                none.fetch_or(refused, Ordering::Relaxed);
                if refused { Ok(()) } else { written }
            })
            .await?;
        if full.into_inner() {
            self.note_full();
            self.world.clock.sleep(REST).await;
        }
        Ok(())
    }
}

impl Tx<'_> {
    fn inline(&mut self, ino: InodeNo) -> Result<bool, Stop> {
        let Some(slot) = self.state.inodes.get(&ino) else { return Ok(true) };
        if !slot.needs_write_back() {
            return Ok(!slot.writing);
        }
        let large = slot.data.dirty() > MOST || self.state.changed_bytes > MAX_CHANGED;
        // A space segment has only two runs of 1 TiB, and one attempt cannot use several segments.
        let large = large || slot.data.next_dirty((1 << 40) / blockstore::PAGE).is_some();
        if large || slot.writing || slot.failed.is_some() || !slot.stale_behind().is_empty() {
            return Ok(false);
        }
        let Some(plan) = self.plan(ino)? else { return Ok(true) };
        self.accomplish(&plan)?;

        // Nothing can be missing from here on.
        for (_, at, bytes, _) in &plan.pages {
            self.state.changed_bytes += self.state.inline.put(*at, ino.lock(), bytes.clone());
        }
        self.state.accomplished(&plan);
        // The next record has all of it.
        self.state.renamed.remove(&ino);
        self.after.push(After::Inlined(ino));
        Ok(true)
    }
}
