//! Replaces the damaged parts of earlier backups, after a new one is complete.
//!
//! A backup is repaired from its snapshot, if that still exists. The others take each damaged
//! block from such a backup or the new one, if that has its fingerprint. A repaired backup gets a new
//! revision. The old one stays until a prune, because a backup may lack the right to delete it.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;

use super::{
    BackupSession, Created,
    encode::encode,
    plan::Update,
    source::{Source, read_blocks},
};
use crate::{
    error::{Error, Result},
    format::{
        block::Encoder,
        index::{Index, Location},
        manifest::{Manifest, SnapshotInfo, Table},
    },
    meter::{Meter, Step},
    pack_reader::{self, BATCH_BLOCKS, Spares},
    pack_writer::PackWriter,
    packs::Packs,
    repository::{Backup, ManifestObject, Repository},
    scan::{IndexRange, Scanned},
};

struct Repair<'a> {
    repository: &'a Repository,
    meter: &'a Meter,
    packs: Packs,
    writer: PackWriter,
    /// The tables without damage.
    donors: Vec<Table>,
    /// The new place of each index that was repaired.
    replaced: BTreeMap<Location, Location>,
}

/// Adds what it has done to `created`.
pub(super) async fn run(
    session: &BackupSession,
    source: &dyn Source,
    created: &mut Created,
    meter: &Meter,
) -> Result<()> {
    let repository = &session.repository;
    let (backups, _) = repository.split_loadable(session.related().cloned().collect()).await?;
    let mut repair = Repair {
        repository,
        meter,
        packs: Packs::list(repository, drop).await?,
        writer: PackWriter::new(repository, meter),
        donors: vec![repository.load(created.backup.object).await?.table],
        replaced: BTreeMap::new(),
    };
    let has_snapshot = |Backup { summary, .. }: &&Backup| {
        summary.volume.identity == session.volume.identity && source.has_snapshot(&summary.snapshot)
    };
    let with_snapshots: Vec<&Backup> = backups.iter().rev().filter(has_snapshot).collect();
    for backup in with_snapshots {
        match repair.read_snapshot(source, backup.object).await {
            Err(error @ Error::Storage(_)) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot repair backup {} from its snapshot", backup.id);
                created.is_repair_unfinished |= matches!(error, Error::Volume(_));
            }
            Ok(()) => {}
        }
    }
    let manifests: Vec<ManifestObject> = backups.iter().map(|backup| backup.object).collect();
    repair.share_blocks(&manifests).await?;
    repair.flush().await?;
    created.sent_bytes += repair.writer.written_bytes;
    if repair.replaced.is_empty() {
        return Ok(());
    }
    source.confirm().await?;
    for object in manifests {
        let mut manifest = repository.load(object).await?;
        if manifest.table.replace_indexes(&repair.replaced) {
            manifest.name = manifest.name.next(repository.world.rng());
            created.sent_bytes += session.lock.publish(manifest).await?.size;
            created.repaired.push(object.name.id);
        }
    }
    Ok(())
}

impl Repair<'_> {
    /// Builds the damaged indexes of a backup again from its snapshot, and makes it a donor.
    async fn read_snapshot(&mut self, source: &dyn Source, object: ManifestObject) -> Result<()> {
        let Manifest { summary, table, .. } = self.repository.load(object).await?;
        let damaged = self.packs.damaged_chunks(self.repository, &table, self.meter).await?;
        let update = Update::of_chunks(source, &summary.snapshot, table, &damaged).await?;
        let Update { mut table, jobs, .. } = update;
        for job in jobs {
            let old = table.index_of(job.chunk).filter(|old| !self.replaced.contains_key(old));
            let Some(old) = old else { continue };
            let blocks: Vec<u16> = job.read.iter().collect();
            let index = self.rebuild(source, &summary.snapshot, (job.chunk, old), &blocks).await?;
            let new = self.writer.append_index(job.chunk, &index, old.has_spare).await?;
            self.replaced.insert(old, new);
        }
        self.flush().await?;
        table.replace_indexes(&self.replaced);
        self.donors.push(table);
        Ok(())
    }

    /// A new index in place of `old`. `stored` has all blocks that the snapshot stores in the chunk.
    async fn rebuild(
        &mut self,
        source: &dyn Source,
        snapshot: &SnapshotInfo,
        (chunk, old): (u64, Location),
        stored: &[u16],
    ) -> Result<Index> {
        let key = &self.repository.key;
        let (known, _) = pack_reader::read_index(self.repository, chunk, old).await?;
        let has_spare = old.has_spare && source.is_metadata(chunk);
        let is_known = |block: &u16| known.as_ref().is_none_or(|it| it.0.contains_key(block));
        let mut index = known.clone().unwrap_or_default();
        index.0.retain(|_, entry| self.packs.has_sound_block(entry));
        let lacking = stored.iter().filter(|it| is_known(it) && !index.0.contains_key(it));
        let lacking: Vec<u16> = lacking.copied().collect();
        let donor = self.donor_indexes(chunk).await?.pop().unwrap_or_default();
        for batch in lacking.chunks(BATCH_BLOCKS) {
            let mut encoder = Encoder::new();
            for (block, bytes) in read_blocks(source, snapshot, chunk, batch).await? {
                index.0.extend(donor.0.get(&block).map(|entry| (block, entry.clone())));
                let encoded = encode(key, &mut encoder, &bytes, index.0.get(&block), None);
                encoded.store(&mut self.writer, (chunk, block), &mut index, has_spare).await?;
            }
        }
        // A snapshot that has lost a block must not change the backup.
        for (block, entry) in known.into_iter().flat_map(|known| known.0) {
            if index.0.get(&block).is_none_or(|new| new.fingerprint != entry.fingerprint) {
                index.0.insert(block, entry);
            }
        }
        Ok(index)
    }

    /// Gives the damaged indexes of `manifests` the blocks that a donor has too.
    async fn share_blocks(&mut self, manifests: &[ManifestObject]) -> Result<()> {
        let mut next = Some(0);
        while let Some(start) = next {
            let range = IndexRange::read(self.repository, manifests, start).await?;
            next = range.next;
            self.meter.progress.begin(Step::Scan, range.len());
            let mut indexes = range.scan(self.repository, Spares::IfNeeded);
            while let Some(scanned) = indexes.try_next().await? {
                if !self.packs.has_sound_chunk(&scanned)
                    && !self.replaced.contains_key(&scanned.location)
                {
                    self.patch(scanned).await?;
                }
                self.meter.progress.advance(1);
            }
        }
        Ok(())
    }

    async fn patch(&mut self, Scanned { chunk, location, index, .. }: Scanned) -> Result<()> {
        let Some(mut index) = index else { return Ok(()) };
        let mut has_changed = !self.packs.has_sound(location);
        let donors = self.donor_indexes(chunk).await?;
        for (block, entry) in index.0.iter_mut().filter(|(_, it)| !self.packs.has_sound_block(it)) {
            let mut copies = donors.iter().filter_map(|donor| donor.0.get(block));
            if let Some(copy) = copies.find(|copy| copy.fingerprint == entry.fingerprint) {
                (*entry, has_changed) = (copy.clone(), true);
            }
        }
        if has_changed {
            let new = self.writer.append_index(chunk, &index, location.has_spare).await?;
            self.replaced.insert(location, new);
        }
        Ok(())
    }

    /// The sound blocks that each donor has in `chunk`.
    async fn donor_indexes(&self, chunk: u64) -> Result<Vec<Index>> {
        let (mut indexes, locations) =
            (Vec::new(), self.donors.iter().map(|it| it.index_of(chunk)));
        for at in locations.flatten().collect::<Vec<_>>() {
            indexes.extend(pack_reader::read_index(self.repository, chunk, at).await?.0);
        }
        for index in &mut indexes {
            index.0.retain(|_, entry| self.packs.has_sound_block(entry));
        }
        Ok(indexes)
    }

    async fn flush(&mut self) -> Result<()> {
        if let Some(packs) = self.writer.flush_and_list().await? {
            self.packs = packs;
        }
        Ok(())
    }
}
