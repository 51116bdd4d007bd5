//! Lists the blocks and the paths that differ between two snapshots.

use std::{ops::Range, sync::Arc};

use blockstore::{
    CHUNK, Fence,
    changes::{ChangedChunk, ChangedRange, Comparison, Granularity, ListError},
    client::{ChangeList, Client, ClientConfig},
    ids::Volume,
    snapshot::Snapshot,
};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    restore_mark, volume,
    volume_ref::VolumeRef,
};

const CANNOT_LIST: &str = "cannot list the changed blocks";

/// The chunks that differ between two snapshots, without those that a backup leaves out.
pub struct Changes {
    list: ChangeList,
    /// The size of a raw volume.
    size: Option<u64>,
}

impl Changes {
    /// Compares two views of `volume`, whose disk is `disk`.
    pub(crate) fn new(disk: &Arc<Client>, volume: &VolumeRef, comparison: Comparison) -> Self {
        Self { list: disk.list_changes(comparison), size: volume.size }
    }

    /// The next chunk, in no particular order. Each is returned once. No request is in flight
    /// between two calls, and a call that has failed can be repeated.
    ///
    /// # Errors
    /// [`Error::Refused`] if a snapshot was deleted or may not be read; [`Error::Unreachable`] if a
    /// chain does not answer.
    pub async fn next(&mut self) -> Result<Option<ChangedChunk>, Error> {
        loop {
            let chunk = match self.list.next().await {
                Err(ListError::Refused(reason)) => {
                    return Err(Error::Refused(format!("{CANNOT_LIST}: {reason}")));
                }
                listed => listed.or_unreachable(CANNOT_LIST)?,
            };
            let is_included = |chunk: &ChangedChunk| match self.size {
                Some(size) => chunk.number < size.div_ceil(CHUNK),
                None => fs::restore::is_backed_up(chunk.number),
            };
            if chunk.as_ref().is_none_or(is_included) {
                return Ok(chunk);
            }
        }
    }

    /// All ranges, in ascending order.
    ///
    /// # Errors
    /// As for [`Self::next`].
    pub async fn into_sorted(mut self) -> Result<Vec<ChangedRange>, Error> {
        let mut ranges = Vec::new();
        while let Some(chunk) = self.next().await? {
            ranges.extend(chunk.ranges);
        }
        ranges.sort_unstable_by_key(|range| range.offset);
        Ok(ranges)
    }
}

/// The ascending ranges of the blocks that may differ between the views `from` and `to` of `volume`.
pub(crate) async fn changed_blocks(
    disk: &Arc<Client>,
    volume: &VolumeRef,
    from: Option<Volume>,
    to: Volume,
) -> Result<Vec<Range<u64>>, Error> {
    let changes = Changes::new(disk, volume, Comparison::new(from, to, Granularity::Block));
    Ok(changes.into_sorted().await?.into_iter().map(|it| it.offset..it.end()).collect())
}

impl Connector {
    /// Starts to list what a backup of `to` needs beyond one of `from`, or with `None` all of it.
    /// `from` may be any snapshot of this volume, of its clones, or of the volume that it was cloned from.
    ///
    /// # Errors
    /// [`Error::Refused`] if `to` has no file system, or was taken during a restore; otherwise the step
    /// that failed.
    pub async fn list_changes(
        &self,
        from: Option<&Snapshot>,
        to: &Snapshot,
        granularity: Granularity,
    ) -> Result<Changes, Error> {
        let disk = self.open_reader().await?;
        let content = disk.view_snapshot(to.handle);
        if self.volume.size.is_some() {
            restore_mark::require_unset(&self.volume, &*content).await?;
        } else if volume::is_blank(&content).await? {
            let name = &self.volume.name;
            let message = format!("volume {name} had no file system yet: mount it once first");
            return Err(Error::Refused(message));
        }
        let comparison = Comparison::new(from.map(|it| it.handle), to.handle, granularity);
        Ok(Changes::new(&disk, &self.volume, comparison))
    }

    /// The paths that differ between two snapshots of a file system.
    ///
    /// # Errors
    /// [`Error::Refused`] if a snapshot was deleted; otherwise the step that failed.
    #[world::compile_once]
    pub async fn diff_snapshots(
        &self,
        from: &Snapshot,
        to: &Snapshot,
    ) -> Result<Vec<fs::diff::Change>, Error> {
        self.volume.require_file_system()?;
        let disk = self.open_reader().await?;
        let (before, after) = (disk.view_snapshot(from.handle), disk.view_snapshot(to.handle));
        for content in [Arc::clone(&before), Arc::clone(&after)] {
            // An unknown feature may change the meaning of an inode.
            if !volume::is_blank(&content).await? {
                let opened =
                    fs::Fs::open_snapshot(self.world.clone(), content, self.config.fs.clone());
                opened.await.or_failed("cannot open the snapshot")?;
            }
        }
        let changed = changed_blocks(&disk, &self.volume, Some(from.handle), to.handle).await?;
        let compared = fs::diff::compare(&*before, &*after, &changed).await;
        compared.or_failed("cannot compare the snapshots")
    }

    /// Opens the volume's disk for reading, without a session.
    pub(crate) async fn open_reader(&self) -> Result<Arc<Client>, Error> {
        let (volume, near) = (self.volume.handle, self.config.local_host.clone());
        self.open_client(ClientConfig { volume, near, ..ClientConfig::new(Fence(0)) }).await
    }
}
