//! A client's worker: it writes, reads, discards and flushes, records each operation, and checks
//! each read.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::{
    BLOCK, CHUNK, Durability, Error, Offset, PAGE, VirtualDisk, client::Client,
    protocol::message::Freshness,
};
use bytes::Bytes;
use parking_lot::Mutex;
use world::{Clock, World};

use super::{Handle, Shared, at, now};
use crate::{
    runtime::rng::Rng,
    targets::blocks::history::{self, OpId, Sector, SectorOp, Value},
};

/// The blocks that clients use most. They span several chunks and groups.
const BLOCKS: [u64; 4] = [0, BLOCK, CHUNK, 3 * CHUNK + 5 * BLOCK];
/// Blocks that are seldom written, so that their content stays unchanged for a while.
const COLD_BLOCKS: [u64; 4] = [2 * BLOCK, CHUNK + 7 * BLOCK, 4 * CHUNK, 6 * CHUNK + BLOCK];
/// The offsets of the tracked pages within a block.
const PAGES: [u64; 2] = [0, 2 * PAGE];
/// The number of tracked sectors at the start of each such page.
const SECTORS: u64 = 3;
const SECTOR: u64 = 512;

/// One of a client's concurrent workers.
pub(super) struct Worker {
    pub(super) session: u64,
    pub(super) world: World,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<Mutex<Shared>>,
    pub(super) disk: Handle,
    pub(super) rng: Rng,
    pub(super) lossy: bool,
}

/// A write that is ready to send: its offset, its history entries and its data.
type Prepared = (u64, Vec<(OpId, Value)>, Vec<u8>);

impl Worker {
    pub(super) async fn work(mut self) {
        loop {
            let pause = self.rng.millis(0, 60);
            self.world.clock.sleep(pause).await;
            if self.shared.lock().stop {
                return;
            }
            let Some(disk) = self.disk.lock().clone() else { continue };
            self.shared.lock().in_flight += 1;
            let done = match self.rng.between(0, 100) {
                0..42 => self.write(&disk, false).await,
                42..50 => self.write(&disk, true).await,
                50..85 => self.read(&disk).await,
                85..92 => self.discard(&disk).await,
                _ => self.flush(&disk).await,
            };
            self.shared.lock().in_flight -= 1;
            if done == Err(Error::Fenced(self.session)) {
                return;
            }
        }
    }

    fn now(&self) -> Duration {
        now(&*self.clock)
    }

    fn block(&mut self) -> u64 {
        let blocks = if self.rng.chance(5) { COLD_BLOCKS } else { BLOCKS };
        blocks[self.rng.pick(blocks.len())]
    }

    /// Picks a block to write. After a power loss each client resends its writes in its own order,
    /// so in a lossy schedule no two clients share a block. Locks ensure the same in production.
    fn own_block(&mut self) -> u64 {
        if !self.lossy {
            return self.block();
        }
        let count = BLOCKS.len() as u64;
        BLOCKS[(self.session % count) as usize] + self.session / count * 8 * BLOCK
    }

    fn page(&mut self, own: bool) -> u64 {
        let block = if own { self.own_block() } else { self.block() };
        block + PAGES[self.rng.pick(PAGES.len())]
    }

    /// Prepares a write of a few sectors of one page, or of a whole block.
    fn prepare(&mut self, healthy: bool) -> Prepared {
        let (from, length) = if healthy {
            (self.own_block(), BLOCK)
        } else {
            let first = self.rng.between(0, SECTORS);
            let count = self.rng.between(1, SECTORS - first + 1);
            (self.page(true) + first * SECTOR, count * SECTOR)
        };
        let now = self.now();
        let mut shared = self.shared.lock();
        let (mut ids, mut bytes) = (Vec::new(), Vec::new());
        for sector in (from..from + length).step_by(SECTOR as usize) {
            shared.value += 1;
            let value = shared.value;
            bytes.extend(value.to_le_bytes().repeat(SECTOR as usize / 8));
            let within = sector % BLOCK;
            let tracked =
                PAGES.iter().any(|page| (*page..page + SECTORS * SECTOR).contains(&within));
            if tracked {
                ids.push((
                    shared.history.begin(self.session, SectorOp::Write(sector, value), now),
                    value,
                ));
            }
        }
        let (session, last) = (self.session, shared.value);
        shared.log(now, || {
            format!("session {session} writes ..={last} to {length} bytes from {from}")
        });
        (from, ids, bytes)
    }

    async fn write(&mut self, disk: &Client, healthy: bool) -> Result<(), Error> {
        let durable = self.rng.chance(25);
        let (from, ids, bytes) = self.prepare(healthy);
        let when = if durable { Durability::Now } else { Durability::Later };
        let done = disk.write(Offset(from), vec![Bytes::from(bytes)], when).await;
        self.record_write_result(&ids, &done, durable);
        done
    }

    /// Discards a page, or a whole block, which removes all trace of it.
    async fn discard(&mut self, disk: &Client) -> Result<(), Error> {
        let (from, length) =
            if self.rng.chance(30) { (self.own_block(), BLOCK) } else { (self.page(true), PAGE) };
        let ids: Vec<(OpId, Value)> = {
            let mut shared = self.shared.lock();
            let (now, session) = (self.now(), self.session);
            shared.log(now, || format!("session {session} discards {length} bytes at {from}"));
            let block = from / BLOCK * BLOCK;
            let pages = PAGES.iter().map(|page| block + page);
            let pages = pages.filter(|page| (from..from + length).contains(page));
            let sectors =
                pages.flat_map(|page| (0..SECTORS).map(move |sector| page + sector * SECTOR));
            sectors
                .map(|at| (shared.history.begin(session, SectorOp::Write(at, 0), now), 0))
                .collect()
        };
        let done = disk.discard(Offset(from), length).await;
        self.record_write_result(&ids, &done, false);
        done
    }

    fn record_write_result(&self, ids: &[(OpId, Value)], done: &Result<(), Error>, durable: bool) {
        let now = self.now();
        let (mut shared, session) = (self.shared.lock(), self.session);
        if let Err(error) = done {
            return shared.log(now, || format!("session {session}: {error}"));
        }
        shared.count_check(history::FENCED);
        for (id, value) in ids {
            if shared.history.end(*id, now, None) {
                let what = format!("{}: session {session} wrote {value}", at(id.sector()));
                shared.report_violation(history::FENCED, what);
            }
            if durable {
                shared.history.durable(*id);
            }
            shared.acknowledged.push((*id, *value));
            shared.report.count("sectors written", 1);
        }
        shared.log(now, || format!("session {session}: write acknowledged"));
    }

    async fn read(&mut self, disk: &Client) -> Result<(), Error> {
        let own = self.rng.chance(50);
        let sector = self.page(own) + self.rng.between(0, SECTORS) * SECTOR;
        let began = self.now();
        let freshness = match self.rng.between(0, 10) {
            0 => Freshness::Any,
            1 => Freshness::Bounded(self.rng.millis(1, 3000)),
            _ => Freshness::Strong,
        };
        let bytes = disk.read_with(Offset(sector), SECTOR, freshness).await?;
        let shared = &mut self.shared.lock();
        match freshness {
            Freshness::Strong => {
                check_strong_read(shared, self.session, sector, (began, self.now()), &bytes);
            }
            // Clocks differ by less than 5%.
            Freshness::Bounded(age) => {
                check_bounded_read(shared, sector, began.saturating_sub(age + age / 20), &bytes);
            }
            Freshness::Any => drop(value_of(shared, sector, &bytes)),
        }
        Ok(())
    }

    async fn flush(&mut self, disk: &Client) -> Result<(), Error> {
        let began = self.now();
        disk.flush().await?;
        let mut shared = self.shared.lock();
        shared.history.flushed(self.session, began, self.now());
        shared.report.count("flushes", 1);
        Ok(())
    }
}

/// Decodes the value of a sector, and reports a violation if it was never written there.
fn value_of(shared: &mut Shared, sector: Sector, bytes: &[u8]) -> Option<Value> {
    let (words, _) = bytes.as_chunks();
    let values: BTreeSet<Value> = words.iter().copied().map(u64::from_le_bytes).collect();
    let value = values.first().copied().unwrap_or_default();
    shared.count_check(history::CHECKSUMS);
    if values.len() != 1 || !shared.history.was_written(sector, value) {
        shared.report_violation(history::CHECKSUMS, format!("{} shows {values:?}", at(sector)));
        return None;
    }
    shared.report.count("sectors read", 1);
    Some(value)
}

/// Checks a bounded-staleness read, which must reflect all writes completed by `since`.
fn check_bounded_read(shared: &mut Shared, sector: Sector, since: Duration, bytes: &[u8]) {
    let Some(value) = value_of(shared, sector, bytes) else { return };
    shared.count_check(history::BOUNDED);
    let flushed = shared.lossy.then_some(Duration::MAX);
    if let Some(missing) = shared.history.superseding_write((sector, value), since, (flushed, None))
    {
        let what = format!(
            "{} shows {value}, but {missing} was written before the staleness bound",
            at(sector)
        );
        shared.report_violation(history::BOUNDED, what);
    }
}

/// Checks a strong read and adds it to the history.
pub(super) fn check_strong_read(
    shared: &mut Shared,
    session: u64,
    sector: Sector,
    (began, now): (Duration, Duration),
    bytes: &[u8],
) {
    let Some(value) = value_of(shared, sector, bytes) else { return };
    let id = shared.history.begin(session, SectorOp::Read(sector), began);
    shared.history.end(id, now, Some(value));
    shared.log(now, || format!("session {session} reads {value} from {sector}"));
    // In a lossy schedule only flushed writes and the reader's own writes must be visible.
    // A later flush resends lost writes, which a snapshot then lacks.
    let flushed = shared.lossy.then_some(began);
    let own = shared.lossy.then_some(session);
    let name = if shared.lossy { history::FLUSHED } else { history::STALE };
    shared.count_check(name);
    if let Some(missing) = shared.history.superseding_write((sector, value), began, (flushed, own))
    {
        let what = format!(
            "{} shows {value}, but the later write {missing} completed before the read began",
            at(sector)
        );
        shared.report_violation(name, what);
    }
}
