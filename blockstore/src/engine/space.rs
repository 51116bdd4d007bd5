//! Space accounting: what the engine can still write, and its share of a disk that other block
//! servers of the cluster use too.

use std::{collections::BTreeMap, io, path::Path};

use world::{World, disk::Sharers};

use super::{EngineConfig, EngineCore, index, rows::UNIT_SLOTS};
use crate::{
    disk::{BLOCK, MIN_RESERVE, Space},
    store::{Usage, overlay::Key},
};

/// Below this multiple of the dirty limit in free space, the next commit may not fit.
const LOW_SPACE_FACTOR: u64 = 64;
/// The host's space is scarce below this fraction of the disk, or below this multiple of the dirty
/// limit.
const SCARCE_DIVISOR: u64 = 32;
const SCARCE_FACTOR: u64 = 16;
/// A byte on the fast half indexes this many of data, with room for a compaction.
const INDEXED_BYTES: u64 = 256;
/// What the fast half keeps free for the logs of its index and for journals, in multiples of the dirty
/// limit.
const FAST_RESERVE_FACTOR: u64 = 4;
/// How far the files of one server can grow without new data: 32 MiB for the engine's journal, 64 MiB
/// for the logs of the index, and 256 MiB for the replicas of the mounts' journals.
const MAX_LOG_GROWTH: u64 = 352 << 20;

/// The most that the compactions of an index need at a time, whatever its size.
const MAX_COMPACTION_BYTES: u64 = 4 << 30;

/// The free space that the index of a disk of this size needs for its compactions.
fn compaction_room(disk_bytes: u64) -> u64 {
    (disk_bytes / 1024).min(MAX_COMPACTION_BYTES)
}

/// The space that file data cannot use on a disk of this size.
#[must_use]
pub fn reserve_of(disk_bytes: u64) -> u64 {
    compaction_room(disk_bytes).max(MIN_RESERVE)
}

/// Registers this server among those of its cluster on the same file system.
pub(super) fn join_sharers(
    world: &World,
    config: &EngineConfig,
    dir: &Path,
) -> Option<Box<dyn Sharers>> {
    let group = (0..4).fold(0, |group, word| group ^ (config.cluster >> (32 * word)) as u32);
    // Fast halves count apart, in case they are on the file system of a disk.
    let group = if dir == config.dir { group } else { !group };
    let member = (config.server.0 ^ (config.server.0 >> 32)) as u32;
    let joined = world.disk.share(dir, group, member);
    if let Err(error) = &joined
        && error.kind() != io::ErrorKind::Unsupported
    {
        tracing::warn!(?dir, %error, "cannot detect other servers on the disk; counting all of it");
    }
    joined.ok()
}

/// The state of the disk and the engine at one moment.
struct Sample {
    disk: world::disk::Space,
    used_slots: u64,
    /// Bytes of spare slots, which only this server can use.
    spare: u64,
    dirty: u64,
    /// Bytes that pending changes take beyond `dirty`.
    pending: u64,
}

impl EngineCore {
    pub(super) fn has_slot(&self, key: Key) -> bool {
        matches!(index::entry(&*self.index, key), Ok(Some(entry)) if entry.valid != 0)
    }

    /// Promises a slot to each of these blocks that has none.
    pub(super) fn promise_slots(&self, blocks: Vec<Key>) -> io::Result<()> {
        let new = blocks.into_iter().filter(|key| !self.has_slot(*key)).count() as u64;
        if new > 0 {
            let mut slots = self.slots.lock();
            slots.promise(&self.files, new)?;
            self.state.lock().slots = slots.counts();
        }
        Ok(())
    }

    /// Promises slots to the blocks that a start has found in the journal.
    pub(super) fn promise_recovered(&self) -> io::Result<()> {
        let blocks = self.state.lock().pending_space().into_keys().collect();
        self.promise_slots(blocks)
    }

    /// See [`super::ballast`]. Blocks.
    pub(super) fn adjust_ballast(&self) {
        if let Err(error) = self.ballast.adjust(&*self.world.disk, self.servers_beside_index()) {
            tracing::debug!(dir = ?self.config.dir, %error, "cannot resize the ballast");
        }
    }

    /// Whether the index, other servers or other programs may need the space of fragments.
    pub(super) fn is_space_scarce(&self) -> bool {
        !self.has_free_space(1)
    }

    /// Whether new runs may take space from the host. Punching fragments does not make that true.
    pub(super) fn has_room_for_runs(&self) -> bool {
        self.has_free_space(2)
    }

    /// Whether metadata may take more of the fast half. Its slots are never returned, so it gets only
    /// what the logs and the index cannot need, even if the disk fills up. The half may also be on the
    /// disk's own file system.
    pub(super) fn has_room_for_metadata(&self) -> bool {
        let disk = self.world.disk.space(&self.config.dir).unwrap_or_default();
        let needed = MAX_LOG_GROWTH + disk.free / INDEXED_BYTES + UNIT_SLOTS * BLOCK;
        self.fast_space().is_some_and(|half| half.free / self.servers_beside_index() >= needed)
            && self.has_room_for_runs()
    }

    fn has_free_space(&self, times_scarce: u64) -> bool {
        let disk = self.world.disk.space(&self.config.dir).unwrap_or_default();
        let scarce = (disk.total / SCARCE_DIVISOR).max(self.config.dirty_limit * SCARCE_FACTOR);
        disk.free >= times_scarce * scarce
    }

    fn servers_on_disk(&self) -> u64 {
        self.sharers.as_ref().map_or(1, |sharers| sharers.count())
    }

    fn servers_beside_index(&self) -> u64 {
        let sharers =
            if self.dir.fast_half().is_some() { &self.fast_sharers } else { &self.sharers };
        sharers.as_ref().map_or(1, |sharers| sharers.count())
    }

    /// The free space of the fast half, as the free space of the disk that it stands for. The two
    /// reserves correspond, so that a server passes the same thresholds whichever half fills up. Each
    /// byte beyond the reserve can index [`INDEXED_BYTES`].
    fn free_by_fast_half(&self) -> u64 {
        let Some(half) = self.dir.fast_half() else { return u64::MAX };
        let free = self.world.disk.space(half).unwrap_or_default().free;
        let disk = self.world.disk.space(&self.config.dir).unwrap_or_default();
        let reserve = self.fast_reserve(disk.total);
        let within = u128::from(free.min(reserve)) * u128::from(reserve_of(disk.total));
        let beyond = free.saturating_sub(reserve).saturating_mul(INDEXED_BYTES);
        beyond.saturating_add((within / u128::from(reserve.max(1))) as u64)
    }

    fn fast_reserve(&self, disk_bytes: u64) -> u64 {
        compaction_room(disk_bytes).max(self.config.dirty_limit.saturating_mul(FAST_RESERVE_FACTOR))
    }

    /// The space of the fast half without its reserve.
    pub(super) fn fast_space(&self) -> Option<Space> {
        let half = self.world.disk.space(self.dir.fast_half()?).unwrap_or_default();
        let disk = self.world.disk.space(&self.config.dir).unwrap_or_default();
        let reserve = self.fast_reserve(disk.total);
        Some(Space {
            total: half.total.saturating_sub(reserve),
            free: half.free.saturating_sub(reserve),
        })
    }

    fn sample(&self) -> Sample {
        let disk = || self.world.disk.space(&self.config.dir).unwrap_or_default();
        // Pending changes are costly to scan, and matter only on a nearly full disk.
        let is_low = disk().free < self.config.dirty_limit * LOW_SPACE_FACTOR;
        let ((used_slots, spare), dirty, changes) = {
            let state = self.state.lock();
            let changes = if is_low { state.pending_space() } else { BTreeMap::new() };
            (state.slots, state.dirty(), changes)
        };
        let pending = self.extra_space(changes);
        // Sample the disk last, so that a concurrent commit's space is subtracted twice rather than
        // never.
        Sample { disk: disk(), used_slots, spare: spare * BLOCK, dirty, pending }
    }

    /// See [`crate::store::Store::usage`].
    pub(super) fn usage(&self) -> Usage {
        let sample = self.sample();
        let free = (sample.disk.free + sample.spare)
            .saturating_sub(sample.pending)
            .min(self.free_by_fast_half());
        let space = Space { total: sample.disk.total, free };
        Usage { space, slots: sample.used_slots, dirty: sample.dirty }
    }

    /// See [`crate::store::Store::offer`].
    pub(super) fn offer(&self, reserve: u64) -> Space {
        let (servers, sample) = (self.servers_on_disk(), self.sample());
        // The ballast is a part of the reserve.
        let ballast =
            if self.dir.fast_half().is_some() { 0 } else { self.ballast.held_by_all(servers) };
        let free = sample.disk.free + ballast;
        let indexable =
            self.free_by_fast_half().saturating_sub(reserve) / self.servers_beside_index();
        // Preallocation or another program may have taken part of the reserve. The servers then
        // make up for equal parts of the deficit with their spare slots.
        let share = free.saturating_sub(reserve) / servers;
        let deficit = reserve.saturating_sub(free) / servers;
        Space {
            total: sample.disk.total.saturating_sub(reserve) / servers,
            free: (share + sample.spare)
                .saturating_sub(deficit.saturating_add(sample.pending))
                .min(indexable),
        }
    }
}
