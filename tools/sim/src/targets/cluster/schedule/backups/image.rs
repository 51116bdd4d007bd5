//! A backup in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use async_trait::async_trait;
use backup::{Backup, Meter, Repository, Target, TargetState};
use blockstore::{
    BLOCK, Durability, Fence, Offset, PAGE, SECTOR, VirtualDisk, changes::Granularity,
    snapshot::Snapshot, testing::MemoryDisk,
};
use bytes::Bytes;
use client::{Connector, Error, restore::Restore};
use fs::layout::{
    geometry::Block,
    version::{Version, read_header, write_header},
};
use parking_lot::Mutex;

/// A restore sees the grants of an image raised by this much, as if they came from an older cluster.
const FOREIGN_GRANTS: u64 = 1 << 62;
/// The address of the cache token, which a restore replaces.
const CACHE_TOKEN: u64 = PAGE;

/// The pages of a volume that are not zeros, by offset.
#[derive(Clone, Default)]
pub(in crate::targets::cluster::schedule) struct Image(BTreeMap<u64, Bytes>);

impl Image {
    /// Reads all of `backup`, apart from what it lists as unreadable.
    pub(in crate::targets::cluster::schedule) async fn of_backup(
        repository: &Repository,
        backup: &Backup,
    ) -> Result<Self, backup::Error> {
        let target = Arc::new(Collector::default());
        let (mut state, listed) = (TargetState::default(), backup.summary.unreadable_bytes);
        state.accepts_loss = listed > 0;
        let lost = repository.restore(backup, state, target.clone(), &Meter::default()).await?.lost;
        if lost.bytes != listed {
            return Err(backup::Error::Damaged(format!(
                "it lists {listed} bytes, and lacks {lost:?}"
            )));
        }
        Ok(target.0.lock().clone())
    }

    /// Reads `snapshot`. Where that has rotted, the result is as this image.
    pub(in crate::targets::cluster::schedule) async fn overlaid_with(
        &self,
        volume: &Connector,
        snapshot: &Snapshot,
    ) -> Result<Self, Error> {
        let (disk, mut image) = (volume.open_snapshot_disk(snapshot).await?, Self::default());
        let ranges = volume.list_changes(None, snapshot, Granularity::Block).await?;
        for range in ranges.into_sorted().await?.into_iter().filter(|it| it.is_stored) {
            if let Ok(bytes) = disk.read(Offset(range.offset), range.length).await {
                image.add(range.offset, &bytes);
                continue;
            }
            for at in (range.offset..range.end()).step_by(PAGE as usize) {
                match disk.read(Offset(at), PAGE).await {
                    Err(blockstore::Error::Damaged { .. }) => {
                        self.0.get(&at).into_iter().for_each(|page| image.add(at, page));
                    }
                    read => {
                        image.add(at, &read.map_err(|error| Error::Refused(error.to_string()))?);
                    }
                }
            }
        }
        Ok(image)
    }

    fn add(&mut self, offset: u64, bytes: &Bytes) {
        let pages = (offset..).step_by(PAGE as usize).zip(bytes.chunks(PAGE as usize));
        let stored = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
        self.0.extend(stored.map(|(at, page)| (at, bytes.slice_ref(page))));
    }

    /// Turns an image of `from` into one of `to`.
    pub(in crate::targets::cluster::schedule) async fn update(
        &mut self,
        volume: &Connector,
        from: Option<&Snapshot>,
        to: &Snapshot,
        granularity: Granularity,
    ) -> Result<(), Error> {
        let disk = volume.open_snapshot_disk(to).await?;
        for range in volume.list_changes(from, to, granularity).await?.into_sorted().await? {
            self.0.retain(|at, _| !(range.offset..range.end()).contains(at));
            if !range.is_stored {
                continue;
            }
            let read = disk.read(Offset(range.offset), range.length).await;
            self.add(range.offset, &read.map_err(|error| Error::Refused(error.to_string()))?);
        }
        Ok(())
    }

    /// Writes this image to a volume that has `base`, except within `differences`.
    pub(super) async fn write(
        &self,
        restore: &Restore,
        base: &Self,
        differences: Vec<Range<u64>>,
    ) -> Result<(), Error> {
        let mut blocks: BTreeSet<u64> = self.differing_pages(base).map(|at| at / BLOCK).collect();
        blocks.extend(differences.into_iter().flat_map(|it| it.start / BLOCK..it.end / BLOCK));
        let image = self.with_versions(|it| Version { grant: it.grant | FOREIGN_GRANTS, ..it });
        let blocks = blocks.split_off(&(restore.resume_at() / BLOCK));
        for (count, block) in blocks.into_iter().enumerate() {
            let start = block * BLOCK;
            match image.block(start) {
                Some(bytes) => restore.write(Offset(start), bytes).await?,
                None => restore.discard(Offset(start), BLOCK).await?,
            }
            if count % 8 == 3 {
                restore.save_progress(start + BLOCK).await?;
            }
        }
        Ok(())
    }

    /// Returns `None` for a block of zeros.
    fn block(&self, start: u64) -> Option<Bytes> {
        let mut block = None;
        for (at, page) in self.0.range(start..start + BLOCK) {
            let bytes = block.get_or_insert_with(|| vec![0; BLOCK as usize]);
            bytes[(at - start) as usize..][..page.len()].copy_from_slice(page);
        }
        block.map(Bytes::from)
    }

    fn differing_pages<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u64> + 'a {
        let pages = self.0.keys().chain(other.0.keys()).copied();
        pages.filter(|at| self.0.get(at) != other.0.get(at))
    }

    /// Describes a page that differs.
    pub(in crate::targets::cluster::schedule) fn difference(&self, other: &Self) -> Option<String> {
        self.differing_pages(other).next().map(|at| format!("the page at {at:#x} differs"))
    }

    /// This image without what a restore may change.
    pub(in crate::targets::cluster::schedule) fn normalized(&self) -> Self {
        let mut image = self.with_versions(|_| Version::ZERO);
        image.0.remove(&CACHE_TOKEN);
        image
    }

    fn with_versions(&self, change: impl Fn(Version) -> Version) -> Self {
        let convert = |(at, page): (&u64, &Bytes)| {
            let mut page = page.to_vec();
            for (at, sector) in
                (*at..).step_by(SECTOR as usize).zip(page.chunks_mut(SECTOR as usize))
            {
                if Block::at(Offset(at)).is_some()
                    && let Ok(Some((kind, version))) = read_header(sector)
                    && version != Version::ZERO
                {
                    write_header(sector, kind, change(version));
                }
            }
            (*at, Bytes::from(page))
        };
        Self(self.0.iter().map(convert).collect())
    }

    pub(super) async fn to_disk(&self) -> Arc<dyn VirtualDisk> {
        let disk = MemoryDisk::new().open(Fence(1));
        for (at, page) in self.0.clone() {
            let written = disk.write(Offset(at), vec![page], Durability::Later).await;
            written.expect("a disk in memory accepts every page");
        }
        disk
    }
}

/// An empty volume in memory.
#[derive(Default)]
struct Collector(Mutex<Image>);

#[async_trait]
impl Target for Collector {
    async fn write(&self, offset: u64, pages: Bytes) -> Result<(), backup::Error> {
        self.0.lock().add(offset, &pages);
        Ok(())
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), backup::Error> {
        self.0.lock().0.retain(|at, _| !(offset..offset + length).contains(at));
        Ok(())
    }

    async fn save_progress(&self, _: u64) -> Result<(), backup::Error> {
        Ok(())
    }
}
