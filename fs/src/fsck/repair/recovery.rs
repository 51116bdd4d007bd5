//! Recovers a dead session although its journal, or a block that the journal changes, is damaged.
//! Ordinary recovery fails forever in that case, and the session keeps its locks.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use blockstore::{Fence, Offset, VirtualDisk};
use lockservice::{Held, RecoverError, Recoverer, SessionId};
use world::World;

use crate::{
    error::Error,
    features,
    fsck::tolerant_disk::TolerantDisk,
    journal::recover::{Recovery, is_held, journal_slots, replay, scan, space_segments},
    layout::{
        geometry::{Block, JOURNAL_SLOT_BYTES, journal_start},
        version::version_of,
    },
    space::dirty_segments,
};

/// The recoverer of a repair. Where ordinary recovery meets damage, this one replays what is intact
/// and leaves the journal on the disk, for the snapshot. The repair then clears the journal.
pub struct TolerantRecovery {
    ordinary: Arc<Recovery>,
    disk: Arc<dyn VirtualDisk>,
}

impl TolerantRecovery {
    /// Creates a recoverer for `disk`, which must be opened with the recovering session's fence.
    #[must_use]
    pub fn new(world: World, disk: Arc<dyn VirtualDisk>) -> Arc<Self> {
        Arc::new(Self { ordinary: Recovery::new(world, Arc::clone(&disk)), disk })
    }

    async fn replay_intact(&self, dead: SessionId, held: &[Held]) -> Result<(), Error> {
        features::check_supported(features::read(&self.disk).await?, false)?;
        self.disk.fence(Fence(dead.0)).await?;
        let disk = TolerantDisk::new(Arc::clone(&self.disk));
        for slot in journal_slots(held) {
            ignore_damage(crate::journal::seal::seal(&*self.disk, dead, slot).await)?;
            ignore_damage(replay_slot(&disk, dead, held, slot).await)?;
        }
        for segment in space_segments(held) {
            ignore_damage(dirty_segments::mark(&*self.disk, segment).await)?;
        }
        Ok(self.disk.flush().await?)
    }
}

#[async_trait]
impl Recoverer for TolerantRecovery {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        match self.ordinary.recover(dead, held.clone()).await {
            Err(error) if error.0.downcast_ref().is_some_and(is_damage) => {}
            result => return result,
        }
        self.replay_intact(dead, &held).await.map_err(|error| RecoverError(Arc::new(error)))
    }
}

async fn replay_slot(
    tolerant: &Arc<TolerantDisk>,
    dead: SessionId,
    held: &[Held],
    slot: u32,
) -> Result<(), Error> {
    let disk: Arc<dyn VirtualDisk> = Arc::clone(tolerant) as _;
    let Some(mut records) = scan(&disk, dead, slot).await? else { return Ok(()) };
    let changed: BTreeSet<Offset> =
        records.iter().flat_map(|record| &record.changes).map(|change| change.address).collect();
    let mut intact = BTreeSet::new();
    for at in changed {
        if let Some(block) = Block::at(at)
            && version_of(&disk.read(at, block.bytes() as u64).await?).is_ok()
        {
            intact.insert(at);
        }
    }
    let may_be_cut_off = tolerant.has_unreadable(journal_start(slot), JOURNAL_SLOT_BYTES);
    for record in &mut records {
        record.changes.retain(|change| intact.contains(&change.address));
        if may_be_cut_off {
            // A lost record may have cancelled an inline page, whose extent is now another file's.
            record.inline.clear();
        }
    }
    replay(&disk, records, &|lock, grant| is_held(held, lock, grant)).await.map(drop)
}

const fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Damaged(_) | Error::Disk(blockstore::Error::Damaged { .. }))
}

fn ignore_damage(result: Result<(), Error>) -> Result<(), Error> {
    result.or_else(|error| if is_damage(&error) { Ok(()) } else { Err(error) })
}
