//! A model of a volume with snapshots, and of the target of a restore.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use async_trait::async_trait;
use blockstore::{
    BLOCK, CHUNK, PAGE,
    changes::{ChangedChunk, ChangedRange},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;

use crate::{Error, SnapshotInfo, Source, Target, error::Result};

/// The pages that are not zeros, by their offsets.
pub(super) type Pages = BTreeMap<u64, Bytes>;

/// The chunks that random changes touch.
const CHUNKS: [u64; 4] = [0, 1, METADATA_CHUNK, 1 << 37];

pub(super) const METADATA_CHUNK: u64 = 1 << 22;

pub(super) fn is_metadata(chunk: u64) -> bool {
    chunk == METADATA_CHUNK
}

#[derive(Clone, Default)]
struct State {
    random: u64,
    live: Pages,
    /// All snapshots that were ever taken. The identity is the position.
    snapshots: Vec<Arc<Pages>>,
    /// The snapshots below this position are deleted.
    first_snapshot: usize,
    /// Reads of the snapshots below this position fail.
    first_readable: usize,
    /// The offsets of the pages that no snapshot can read.
    rotten: BTreeSet<u64>,
    /// No file uses them.
    is_rot_unused: bool,
}

pub(super) struct Volume(Mutex<State>);

impl State {
    fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % limit
    }

    /// A page that does not compress.
    fn page(&mut self) -> Bytes {
        let mut page = vec![0; PAGE as usize];
        let key = crate::Key::new(&self.below(1 << 31).to_le_bytes());
        let mut sealed = Vec::new();
        key.cipher("page").seal(&mut sealed, crate::format::key::Content::Table, &page);
        page.copy_from_slice(&sealed[..PAGE as usize]);
        page.into()
    }
}

impl Volume {
    pub(super) fn new(seed: u64) -> Self {
        Self(Mutex::new(State { random: seed, ..State::default() }))
    }

    pub(super) fn set_rot_unused(&self, is_unused: bool) {
        self.0.lock().is_rot_unused = is_unused;
    }

    pub(super) fn copy(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }

    pub(super) fn random(&self, limit: u64) -> u64 {
        self.0.lock().below(limit)
    }

    pub(super) fn write(&self, offset: u64, pages: u64) {
        let mut state = self.0.lock();
        for number in 0..pages {
            let page = state.page();
            state.live.insert(offset + number * PAGE, page);
        }
    }

    pub(super) fn discard(&self, offset: u64, length: u64) {
        self.0.lock().live.retain(|at, _| !(offset..offset + length).contains(at));
    }

    /// Makes `count` random writes and discards, at both ends of some chunks.
    pub(super) fn change(&self, count: usize) {
        for _ in 0..count {
            let chunk = CHUNKS[self.random(4) as usize] * CHUNK;
            let offset = chunk + self.random(2) * (CHUNK - 2 * BLOCK) + self.random(32) * PAGE;
            match self.random(16) {
                0 => self.discard(chunk, CHUNK),
                1..=3 => self.discard(offset, (1 + self.random(20)) * PAGE),
                4..=8 => self.write(offset, 1),
                _ => self.write(offset, 1 + self.random(20)),
            }
        }
    }

    pub(super) fn snapshot(&self, created: i64) -> SnapshotInfo {
        let mut state = self.0.lock();
        let content = Arc::new(state.live.clone());
        state.snapshots.push(content);
        SnapshotInfo::new("name".into(), (state.snapshots.len() - 1).to_string(), created)
    }

    pub(super) fn delete_snapshots(&self) {
        let mut state = self.0.lock();
        state.first_snapshot = state.snapshots.len();
    }

    /// Affects the snapshots that exist now.
    pub(super) fn set_readable(&self, is_readable: bool) {
        let mut state = self.0.lock();
        state.first_readable = if is_readable { 0 } else { state.snapshots.len() };
    }

    pub(super) fn set_rotten(&self, pages: &BTreeSet<u64>) {
        self.0.lock().rotten = pages.clone();
    }

    pub(super) fn content_of(&self, snapshot: &SnapshotInfo) -> Arc<Pages> {
        self.0.lock().snapshots[snapshot.identity.parse::<usize>().unwrap()].clone()
    }
}

pub(super) fn read(pages: &Pages, offset: u64, length: u64) -> Bytes {
    let mut bytes = vec![0; length as usize];
    for (at, page) in pages.range(offset..offset + length) {
        bytes[(at - offset) as usize..][..page.len()].copy_from_slice(page);
    }
    bytes.into()
}

/// The offsets of the blocks that differ.
pub(super) fn differing_blocks(one: &Pages, other: &Pages) -> BTreeSet<u64> {
    let offsets = one.keys().chain(other.keys()).filter(|at| one.get(at) != other.get(at));
    offsets.map(|at| at / BLOCK * BLOCK).collect()
}

#[async_trait]
impl Source for Volume {
    fn has_snapshot(&self, snapshot: &SnapshotInfo) -> bool {
        snapshot.identity.parse::<usize>().unwrap() >= self.0.lock().first_snapshot
    }

    async fn changes(
        &self,
        from: Option<&SnapshotInfo>,
        to: &SnapshotInfo,
    ) -> Result<BoxStream<'static, Result<ChangedChunk>>> {
        assert!(from.is_none_or(|from| self.has_snapshot(from)));
        let (from, to) =
            (from.map(|it| self.content_of(it)).unwrap_or_default(), self.content_of(to));
        let mut chunks: BTreeMap<u64, Vec<ChangedRange>> = BTreeMap::new();
        for start in differing_blocks(&from, &to) {
            let is_stored = to.range(start..start + BLOCK).next().is_some();
            chunks
                .entry(start / CHUNK)
                .or_default()
                .push(ChangedRange::new(start, BLOCK, is_stored));
        }
        let chunks = chunks.into_iter().rev().map(|(at, ranges)| Ok(ChangedChunk::new(at, ranges)));
        Ok(stream::iter(chunks).boxed())
    }

    async fn read(&self, snapshot: &SnapshotInfo, offset: u64, length: u64) -> Result<Bytes> {
        assert!(self.has_snapshot(snapshot));
        if snapshot.identity.parse::<usize>().unwrap() < self.0.lock().first_readable {
            return Err(Error::Volume("unreachable".into()));
        }
        if self.0.lock().rotten.range(offset..offset + length).next().is_some() {
            return Err(Error::Volume("rotten".into()));
        }
        Ok(read(&self.content_of(snapshot), offset, length))
    }

    fn is_metadata(&self, chunk: u64) -> bool {
        is_metadata(chunk)
    }

    async fn is_unused(&self, _: &SnapshotInfo, _: &[std::ops::Range<u64>]) -> Result<bool> {
        Ok(self.0.lock().is_rot_unused)
    }

    fn is_damage(&self, error: &Error) -> bool {
        error.to_string() == "rotten"
    }
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) pages: Mutex<Pages>,
    pub(super) saved: Mutex<u64>,
    /// The number of writes after which all fail.
    pub(super) writes_left: Mutex<Option<u64>>,
}

#[async_trait]
impl Target for Disk {
    async fn write(&self, offset: u64, pages: Bytes) -> Result<()> {
        if let Some(left) = &mut *self.writes_left.lock() {
            *left = left.checked_sub(1).ok_or_else(|| Error::Volume("broken".into()))?;
        }
        for (at, page) in (offset..).step_by(PAGE as usize).zip(pages.chunks(PAGE as usize)) {
            match page == [0; PAGE as usize] {
                true => self.pages.lock().remove(&at),
                false => self.pages.lock().insert(at, pages.slice_ref(page)),
            };
        }
        Ok(())
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<()> {
        assert_eq!(offset / CHUNK, (offset + length - 1) / CHUNK);
        self.pages.lock().retain(|at, _| !(offset..offset + length).contains(at));
        Ok(())
    }

    async fn save_progress(&self, offset: u64) -> Result<()> {
        *self.saved.lock() = offset;
        Ok(())
    }
}
