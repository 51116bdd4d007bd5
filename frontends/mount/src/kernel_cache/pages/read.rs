//! Reads. A READ for the page cache is answered short only once the kernel's size ends there too,
//! because the kernel would return its padding as data. The kernel lowers its size at a short READ
//! by itself, but not if an invalidation or a write overlaps that READ. Nor does a READ return data
//! beyond the kernel's size, where the kernel would zero it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use fuse::{Errno, Ino, Process, Result};
use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{PageCache, zeroing::Arrival};
use crate::{
    bug::Bug,
    convert::{ino_in, ino_out},
    descriptors::{DIRECT, OpenFile},
    kernel_cache::{
        in_flight::IoKind,
        kernel::{Measurement, SizeProbe},
        range::FileRange,
        timing::MAX_LOWERING_ATTEMPTS,
    },
};

/// The pause after an attempt that did not lower the kernel's size.
const LOWERING_PAUSE: Duration = Duration::from_millis(1);
/// A refresh that has not returned after this many attempts is waiting for a page.
const ATTEMPTS_PER_REFRESH: u32 = 50;

/// The probe of each file whose size a READ is lowering.
pub(super) type Probes = Mutex<BTreeMap<Ino, Arc<tokio::sync::Mutex<Box<dyn SizeProbe>>>>>;

/// The one READ of a file that lowers the kernel's size. Replies to writes wait meanwhile.
struct Lowering<'a> {
    cache: &'a PageCache,
    ino: Ino,
    /// The end of the latest refresh, and the attempt that started it.
    refresh: Option<(oneshot::Receiver<()>, u32)>,
}

impl<'a> Lowering<'a> {
    fn begin(cache: &'a PageCache, ino: Ino, reader: Process) -> Option<Self> {
        if cache.lookups.with(ino, |it| std::mem::replace(&mut it.file.is_lowering, true))? {
            return None;
        }
        let probe = cache.size_probe(reader, ino).map(|it| (ino, Arc::new(it.into())));
        cache.probes.lock().extend(probe);
        Some(Self { cache, ino, refresh: None })
    }

    fn is_refreshing(&mut self, attempt: u32) -> bool {
        self.refresh.as_mut().is_some_and(|(done, started)| {
            done.try_recv() == Err(TryRecvError::Empty) && attempt < *started + ATTEMPTS_PER_REFRESH
        })
    }
}

impl Drop for Lowering<'_> {
    fn drop(&mut self) {
        self.cache.probes.lock().remove(&self.ino);
        self.cache.lookups.with(self.ino, |inode| inode.file.is_lowering = false);
        self.cache.lookups.changed.notify_waiters();
    }
}

impl PageCache {
    /// Serves a READ whose pages the kernel has locked, and will cache.
    pub(crate) async fn read_pages(
        &self,
        file @ OpenFile { ino, handle }: OpenFile,
        range: FileRange,
        process: Process,
    ) -> Result<Vec<Bytes>> {
        let now = self.world.clock.now();
        let arrival = self.note_arrival(ino, process);
        let _in_flight = self.in_flight.begin(now, ino, range.start(), range.len(), IoKind::Read);
        self.lookups.note_read(ino, range);
        let read = async {
            self.wait_for_direct_writes(ino, range).await;
            let buffers = self.sessions.read(file, range.start(), range.len()).await?;
            let end = range.start() + total_length(&buffers);
            if !self.exceeds_size(ino, FileRange::new(range.start(), end), arrival)
                && self.try_pad(ino, FileRange::new(end, range.end()))?
            {
                return Ok(buffers);
            }
            Box::pin(self.read_after_resizing(file, range, arrival)).await
        };
        let read = read.await;
        let ended = self.world.clock.now();
        self.lookups.with(ino, |inode| inode.file.note_read_end(range, read.is_ok(), now, ended));
        // The kernel drops a file's pages whenever a direct descriptor is mapped, so the mount's own copy
        // is no duplicate then.
        if read.is_ok() && handle & DIRECT == 0 {
            self.sessions.fs().drop_behind(ino_in(ino), range.start(), range.len());
        }
        read
    }

    /// Whether the kernel may fill `padding` with zeros now. A direct write that waits for a locked page
    /// drops that page and the later ones before it raises the size, but no earlier one.
    fn try_pad(&self, ino: Ino, padding: FileRange) -> Result<bool> {
        if padding.is_empty() {
            return Ok(true);
        }
        let write = self.lookups.with(ino, |inode| inode.file.unapplied_write()).flatten();
        match write.and_then(|(range, until)| self.in_flight.last_blocking_page(ino, range, until))
        {
            Some(page) if page >= padding.end() => Ok(false),
            // This READ blocks the write. It has several pages, so it is read-ahead and is repeated.
            Some(page) if page > padding.start() && self.has_small_folios() => Err(Errno::IO),
            _ => Ok(self.lookups.try_pad(ino, padding)),
        }
    }

    /// With large folios, any READ may be one that a program waits for. Those kernels raise the size
    /// before a write waits for a page, so the READ can wait instead.
    fn has_small_folios(&self) -> bool {
        !self.kernel.abilities().has_large_folios || Bug::LargeFolioReadFails.is_enabled()
    }

    /// Reads `range`, and raises the kernel's size until it covers the data. The lock may move during a
    /// hint, so a new read follows each. Also returns whether the size covers the data.
    async fn read_within_size(
        &self,
        file @ OpenFile { ino, .. }: OpenFile,
        range: FileRange,
        arrival: Arrival,
    ) -> Result<(Vec<Bytes>, bool)> {
        let mut hinted = Some(0);
        loop {
            let buffers = self.sessions.read(file, range.start(), range.len()).await?;
            let data = FileRange::at(range.start(), total_length(&buffers));
            let is_covered = hinted >= Some(data.end()) || !self.exceeds_size(ino, data, arrival);
            if is_covered || hinted.is_none() {
                return Ok((buffers, is_covered));
            }
            hinted = self.raise_size_for_read(ino, data, arrival).await;
        }
    }

    /// Repeats a read until the kernel's size covers its data, and none of its padding.
    async fn read_after_resizing(
        &self,
        file @ OpenFile { ino, .. }: OpenFile,
        range: FileRange,
        arrival: Arrival,
    ) -> Result<Vec<Bytes>> {
        let (clock, mut lowering) = (&self.world.clock, None);
        for attempt in 0..MAX_LOWERING_ATTEMPTS {
            // The first attempt may only have to raise the size, which delays no write.
            if attempt > 0 {
                lowering = lowering.or_else(|| Lowering::begin(self, ino, arrival.reader));
            }
            if lowering.is_some() {
                self.lookups.with(ino, |inode| inode.file.begin_measurement(clock.now()));
            }
            let (buffers, is_covered) = self.read_within_size(file, range, arrival).await?;
            let end = range.start() + total_length(&buffers);
            if self.try_pad(ino, FileRange::new(end, range.end()))? {
                if !is_covered {
                    self.drop_unsized_data(ino, range);
                }
                return Ok(buffers);
            }
            if attempt == 0 {
                continue;
            }
            let is_lowered = || self.lookups.with(ino, |inode| inode.file.max_size()) <= Some(end);
            let was_lowered = is_lowered();
            if let Some(lowering) = &mut lowering {
                self.lower_size(lowering, end, attempt).await;
            }
            if was_lowered || !is_lowered() {
                clock.sleep(LOWERING_PAUSE).await;
            }
        }
        tracing::warn!(?ino, "the kernel keeps the old size of a truncated file; failing a read");
        Err(Errno::IO)
    }

    /// Measures the kernel's size, and has the kernel fetch it again if it is beyond `end`.
    async fn lower_size(&self, lowering: &mut Lowering<'_>, end: u64, attempt: u32) {
        self.size_hints.wait_for_pending().await;
        let ino = lowering.ino;
        let probe = self.probes.lock().get(&ino).cloned();
        let Some(probe) = probe else { return self.assume_lowered(ino, end) };
        let mut probe = probe.lock().await;
        let size = match probe.measure().await {
            Measurement::Size(size) if !Bug::ShortReadTrusted.is_enabled() => size,
            Measurement::Blocked => return,
            _ => return self.assume_lowered(ino, end),
        };
        if size > end && self.is_lowered_by_reply(ino) {
            return self.assume_lowered(ino, end);
        }
        self.lookups.with(ino, |inode| inode.file.finish_measurement(end.max(size)));
        if size > end && !lowering.is_refreshing(attempt) {
            let (running, done) = oneshot::channel();
            probe.refresh(running);
            lowering.refresh = Some((done, attempt));
        }
    }

    /// Whether to leave the lowering to the READ's own reply, because nothing has overlapped the READ. A
    /// refresh would zero the rest of the last page only after that reply, when the program that has
    /// mapped the file may already have put data there.
    fn is_lowered_by_reply(&self, ino: Ino) -> bool {
        self.lookups.with(ino, |inode| inode.file.lacks_attributes) == Some(true)
            && self.in_flight.has_one_undisturbed(ino)
            && self.may_be_dirty(ino)
            && !Bug::FaultRefreshesSize.is_enabled()
    }

    /// As [`PageCache::announce`], for a GETATTR that a lowering READ may be waiting for. If the
    /// reply cannot raise the kernel's size, it does not wait for that READ's pages.
    pub(crate) async fn announce_unless_lower(&self, entry: &mut fs::Entry) {
        let fs::Attributes { ino, size, .. } = entry.attributes;
        let probe = self.probes.lock().get(&ino_out(ino)).cloned();
        // The kernel discards the reply if its size has changed since the request.
        if let Some(probe) = probe
            && let Measurement::Size(known) = probe.lock().await.measure().await
            && (size <= known || Bug::RefreshRaisesSize.is_enabled())
        {
            entry.valid_until = self.world.clock.now();
            return;
        }
        self.announce(entry).await;
    }

    /// Without a measurement, only the short reply can lower the size.
    fn assume_lowered(&self, ino: Ino, end: u64) {
        self.lookups.with(ino, |inode| inode.file.finish_measurement(end));
    }
}

fn total_length(buffers: &[Bytes]) -> u64 {
    buffers.iter().map(|buffer| buffer.len() as u64).sum()
}
