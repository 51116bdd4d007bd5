//! Metadata: changed blocks into the log, all that changed since the last push as one record; and
//! what the log has on its stable storage into its place, neighbours together.

use std::collections::BTreeMap;

use blockstore::{Durability, Offset};
use bytes::Bytes;
use futures_util::{TryStreamExt, future::try_join, stream};
use lockservice::{Grant, Mode, Name};
use tokio::sync::MutexGuard;

use crate::{
    background::{Cut, PARALLEL, PIECE, REST},
    bug::{self, Bug},
    error::Error,
    fs::Fs,
    journal::ring::{AppendError, Journal, Purpose, RING_BYTES, passes},
    layout::{
        geometry::InodeNo,
        record::{Change, Lsn, MAX_RECORD, Record},
        version::Version,
    },
    state::{
        Content, Slot, State,
        journal::blocks::{Home, Homes},
    },
};

/// The grants under which things were changed, and the newest that the mount has.
struct Grants {
    held: BTreeMap<Name, Grant>,
    newest: Grant,
}

impl Grants {
    fn of(&self, lock: Name) -> Option<Grant> {
        self.held.get(&lock).copied()
    }
}

/// Writes in place that may be flagged each for itself.
const FEW: usize = 8;
/// So many files that were renamed before they were written go into the record with their data.
const FEW_FILES: usize = 200;
/// After so many rounds of writing back what was renamed no other such file is renamed until the log had its turn.
const ROUNDS: u32 = 4;

/// What came of an attempt to append.
enum Turn {
    /// There was nothing to append.
    Nothing,
    /// All changes up to this one; the place to push.
    Appended(u64, Lsn),
    /// The log must be cut first.
    NoRoom,
    /// The lease has no margin at the moment: it is renewed, or the mount fails.
    NotNow,
    /// A file was renamed that is not written back.
    Behind,
}

impl Fs {
    /// Pushes what was changed up to now.
    pub(crate) async fn push_once(&self) -> Result<(), Error> {
        let Some(log) = self.log() else { return Ok(()) };
        let (turn, appended) = self.in_turn(|fs| fs.append_changes(&log)).await?;
        let Some((serial, lsn)) = appended else {
            self.signals.settled.notify_waiters();
            return Ok(());
        };
        self.push_log(&log, lsn).await?;
        {
            let mut state = self.state.lock();
            state.pushed = state.pushed.max(serial);
            self.relieve(&mut state);
        }
        drop(turn);
        self.signals.settled.notify_waiters();
        if log.used() > RING_BYTES / 4 {
            self.signals.home.notify_one();
        }
        Ok(())
    }

    /// Appends with `append` when the log has its turn and room. What was appended must be pushed before the turn
    /// goes: nothing of it may be written in place before.
    async fn in_turn(
        &self,
        append: impl Fn(&Self) -> Result<Turn, Error> + Send,
    ) -> Result<(MutexGuard<'_, ()>, Option<(u64, Lsn)>), Error> {
        let mut round = 0;
        loop {
            let turn = self.log_turn.lock().await;
            match append(self)? {
                Turn::Nothing => return Ok((turn, None)),
                Turn::Appended(serial, lsn) => return Ok((turn, Some((serial, lsn)))),
                Turn::NoRoom => {
                    drop(turn);
                    self.home_once(Cut::Now).await?;
                }
                Turn::Behind => {
                    drop(turn);
                    self.catch_up(round).await?;
                    round += 1;
                }
                Turn::NotNow => {
                    drop(turn);
                    self.world.clock.sleep(REST).await;
                    if let Some(error) = &self.state.lock().dead {
                        return Err(error.clone());
                    }
                }
            }
        }
    }

    /// Writes back what was renamed before it was written. Others are renamed meanwhile, fewer in each round, and the record
    /// takes the last few with their data. One whose write-back fails keeps its error for its owner and holds up nobody else.
    async fn catch_up(&self, round: u32) -> Result<(), Error> {
        let is_last = round >= ROUNDS;
        let renamed: Vec<InodeNo> = {
            let mut state = self.state.lock();
            state.catching_up = is_last;
            state.renamed.iter().copied().collect()
        };
        let mut files = renamed.clone();
        if files.len() <= FEW_FILES {
            files = self.inline_all(files).await?;
        }
        self.write_back(files).await?;
        let mut state = self.state.lock();
        for ino in &renamed {
            let slot = state.inodes.get(ino).filter(|slot| slot.failed.is_none());
            // It may have been written to and renamed again.
            if is_last || !slot.is_some_and(Slot::needs_write_back) {
                state.renamed.remove(ino);
            }
        }
        Ok(())
    }

    /// Tells the log of bitmaps that it has never seen, before anything is written to runs of theirs: whoever
    /// cleans up after this mount looks for what is out of use there. They go alone, since the record with all other
    /// changes may have to wait for the very write-back that asks; and they may, since they are still empty.
    pub(crate) async fn announce(&self, maps: &[Offset]) -> Result<(), Error> {
        let Some(log) = self.log() else { return Ok(()) };
        let (turn, appended) = self.in_turn(|fs| fs.append_maps(&log, maps)).await?;
        // Else the record is another's, who pushed it in its turn or failed to.
        let lsn = appended.map_or_else(|| log.end(), |(_, lsn)| lsn);
        self.push_log(&log, lsn).await?;
        drop(turn);
        Ok(())
    }

    /// Whether the record of the block at `at` is not on stable storage yet.
    pub(crate) fn is_being_logged(&self, state: &State, at: Offset) -> bool {
        let Some(log) = self.log() else { return false };
        state.home.get(at).is_some_and(|home| home.lsn >= log.committed())
    }

    /// Appends those of `maps` that the log has not seen.
    fn append_maps(&self, log: &Journal, maps: &[Offset]) -> Result<Turn, Error> {
        let mut state = self.state.lock();
        let fresh = |state: &State, at: &Offset| {
            let page = state.pages.get(at).filter(|page| page.changed);
            page.is_some_and(|page| page.content.is_blank())
        };
        let maps: Vec<Offset> = maps.iter().copied().filter(|at| fresh(&state, at)).collect();
        if maps.is_empty() {
            return Ok(Turn::Nothing);
        }
        if log.available(Purpose::Operation) < MAX_RECORD as u64 {
            return Ok(Turn::NoRoom);
        }
        let Some(grants) = self.grants(&state) else { return Ok(Turn::NotNow) };
        state.changed_pages.retain(|at| !maps.contains(at));
        let weight = |at: &Offset| state.pages.get(at).map_or(0, |page| page.weight);
        state.changed_bytes -= maps.iter().map(weight).sum::<u64>();
        let record = record_of(&mut state, (Vec::new(), maps), log.end(), &grants);
        let serial = state.pushed;
        append(log, &record).map(|lsn| Turn::Appended(serial, lsn))
    }

    /// Appends all changes up to now to the log.
    fn append_changes(&self, log: &Journal) -> Result<Turn, Error> {
        let mut state = self.state.lock();
        if !state.renamed.is_empty() {
            return Ok(Turn::Behind);
        }
        state.catching_up = false;
        if state.changed_bytes == 0 {
            state.pushed = state.serial;
            return Ok(Turn::Nothing);
        }
        if log.available(Purpose::Operation) < MAX_RECORD as u64 {
            return Ok(Turn::NoRoom);
        }
        let Some(grants) = self.grants(&state) else { return Ok(Turn::NotNow) };
        let inodes = std::mem::take(&mut state.changed_inodes);
        let pages = std::mem::take(&mut state.changed_pages);
        state.unweighed.clear();
        state.changed_bytes = 0;
        let record = record_of(&mut state, (inodes, pages), log.end(), &grants);
        let lsn = append(log, &record)?;
        state.counters.pushes += 1;
        Ok(Turn::Appended(state.serial, lsn))
    }

    /// The locks of everything that was changed. `None` if one is not held, as it must be: a lease without margin says no until
    /// it is renewed. They are asked for once, because a record must not be logged in part.
    fn grants(&self, state: &State) -> Option<Grants> {
        let pages = state.changed_pages.iter().filter_map(|at| state.pages.get(at));
        let inodes = state.changed_inodes.iter().filter(|ino| state.inodes.contains_key(ino));
        let locks = inodes.map(|ino| ino.lock()).chain(pages.map(|page| page.lock));
        let locks = locks.chain(state.inline.locks());
        let held = |lock| Some((lock, self.locks.held(lock, Mode::Exclusive)?.grant));
        let held = locks.map(held).collect::<Option<_>>()?;
        Some(Grants { held, newest: self.locks.newest() })
    }

    async fn push_log(&self, log: &Journal, lsn: Lsn) -> Result<(), Error> {
        loop {
            let error = match log.commit(lsn).await {
                Ok(()) => {
                    self.state.lock().full = false;
                    return Ok(());
                }
                Err(error) => error,
            };
            match error {
                Error::Disk(blockstore::Error::NoSpace) => self.note_full(),
                Error::Disk(blockstore::Error::Fenced(_)) => return Err(Error::Expired),
                error if passes(&error) => {
                    tracing::warn!(%error, "the disk does not answer; the log waits");
                }
                error => return Err(error),
            }
            if let Some(error) = &self.state.lock().dead {
                return Err(error.clone());
            }
            self.world.clock.sleep(REST).await;
        }
    }

    async fn write_images(
        &self,
        images: Vec<(Offset, Vec<Bytes>)>,
        when: Durability,
    ) -> Result<(), Error> {
        stream::iter(images.into_iter().map(Ok))
            .try_for_each_concurrent(PARALLEL, |(at, data)| async move {
                self.insist_on_space(|| self.place(at, &data, when)).await
            })
            .await
    }

    /// Writes what the log has in place, flushes it and cuts the log.
    pub(crate) async fn home_once(&self, cut: Cut) -> Result<(), Error> {
        let Some(log) = self.log() else { return Ok(()) };
        let _one = self.home_turn.lock().await;
        let away = {
            let _pushed = self.log_turn.lock().await;
            let mut state = self.state.lock();
            let pages = state.inline.land();
            (!state.home.is_empty() || !pages.is_empty()).then(|| {
                state.homing = std::mem::take(&mut state.home);
                (state.homing.images(), pages)
            })
        };
        // With nothing to be written, cutting the log may have failed the last time.
        let Some((images, pages)) = away else { return self.cut(&log).await };
        let images = pieces(images);
        // A flagged write saves a request. But each is a sync of its own on every server, so several are flagged only where a
        // flush would wait for the data of files, too.
        let most = if self.state.lock().jobs == 0 { 1 } else { FEW };
        let few = images.len() + pages.len() <= most && !bug::is_enabled(Bug::TrimEarly);
        let when = if few { Durability::Now } else { Durability::Later };
        try_join(self.write_images(images, when), self.land(pages, when)).await?;
        if !few && !bug::is_enabled(Bug::TrimEarly) {
            self.insist(|| self.disk.flush()).await?;
        }
        {
            let mut state = self.state.lock();
            state.homing = Homes::default();
            state.homed += 1;
            state.inline.landed();
        }
        self.signals.settled.notify_waiters();
        match cut {
            Cut::Later if log.used() < RING_BYTES / 16 => Ok(()),
            Cut::Now | Cut::Later => self.cut(&log).await,
        }
    }

    /// Cuts from the log what is in place.
    async fn cut(&self, log: &Journal) -> Result<(), Error> {
        let keep = {
            let state = self.state.lock();
            // What the log has again since it was written in place begins later in it.
            let home = state.home.first();
            home.into_iter().chain(state.inline.first()).fold(log.committed(), Lsn::min)
        };
        match log.trim(keep).await {
            Ok(()) => {
                self.state.lock().inline.trimmed(keep);
                Ok(())
            }
            // The header is written again with the next trim.
            Err(error) if passes(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn append(log: &Journal, record: &Record) -> Result<Lsn, Error> {
    log.append(record, Purpose::WriteOut).map_err(|refused| match refused {
        AppendError::Full => Error::Damaged("the log has no room".into()),
        AppendError::Failed(error) => error,
    })
}

/// Neighbours together, in pieces of at most [`PIECE`].
fn pieces(images: Vec<(Offset, Bytes)>) -> Vec<(Offset, Vec<Bytes>)> {
    let mut all: Vec<(Offset, Vec<Bytes>)> = Vec::new();
    let mut length = 0;
    for (at, image) in images {
        match all.last_mut() {
            Some((start, piece))
                if start.0 + length as u64 == at.0 && length + image.len() <= PIECE as usize =>
            {
                length += image.len();
                piece.push(image);
            }
            _ => {
                length = image.len();
                all.push((at, vec![image]));
            }
        }
    }
    all
}

/// What was changed of `inodes` and `pages`, as one record that begins at `lsn`; from now on they are on their
/// way home.
fn record_of(
    state: &mut State,
    (inodes, pages): (Vec<InodeNo>, Vec<Offset>),
    lsn: Lsn,
    grants: &Grants,
) -> Record {
    let newest = grants.newest.0;
    let mut changes = Vec::new();
    for ino in inodes {
        let Some(slot) = state.inodes.get_mut(&ino) else { continue };
        if !std::mem::take(&mut slot.changed) {
            continue;
        }
        let (at, lock) = (ino.address(), ino.lock());
        let Some(grant) = grants.of(lock) else {
            tracing::error!(%ino, "an inode was changed without its lock: not written");
            continue;
        };
        state.versions += 1;
        slot.inode.version = Version { grant: newest, counter: state.versions };
        let image = slot.inode.encode();
        changes.push(Change::whole(at, lock, grant, &image));
        let image = Bytes::copy_from_slice(&image);
        state.home.put(at, Home { lsn, lock, image });
    }
    for at in pages {
        let Some(page) = state.pages.get_mut(&at) else { continue };
        if !std::mem::take(&mut page.changed) {
            continue;
        }
        page.weight = 0;
        let Some(grant) = grants.of(page.lock) else {
            tracing::error!(at = at.0, "a page was changed without its lock: not written");
            continue;
        };
        state.versions += 1;
        let version = Version { grant: newest, counter: state.versions };
        match &mut page.content {
            Content::Directory(page) => page.set_version(version),
            Content::Map(map) => map.set_version(version),
            Content::Text(page) => page.set_version(version),
        }
        let bytes = page.content.bytes();
        changes.push(match page.base.take() {
            Some(old) => Change::between(at, page.lock, grant, old.bytes(), bytes),
            None => Change::whole(at, page.lock, grant, bytes),
        });
        let image = Bytes::copy_from_slice(bytes);
        let lock = page.lock;
        state.home.put(at, Home { lsn, lock, image });
    }
    Record { changes, inline: state.inline.log(lsn, |lock| grants.of(lock)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_written_together() {
        let block = |at: u64| (Offset(at), Bytes::from(vec![0; 512]));
        let all = pieces(vec![block(0), block(512), block(2048), block(2560), block(3072)]);
        let shape: Vec<_> = all.iter().map(|(at, data)| (at.0, data.len())).collect();
        assert_eq!(shape, [(0, 2), (2048, 3)]);
        let many = pieces((0..4096).map(|i| block(i * 512)).collect());
        assert_eq!(many.len(), 2);
    }
}
