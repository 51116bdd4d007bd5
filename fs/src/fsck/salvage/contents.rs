//! Reads the contents of all files, to find those that cannot be read.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use blockstore::{Offset, PAGE, VirtualDisk};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;

use super::walk::{Visit, label_paths};
use crate::{error::Error, layout::geometry::InodeNo};

const READ_BYTES: u64 = 1 << 20;
/// The most reads in flight for one file.
const MAX_CONCURRENT_READS: usize = 4;

/// Reads every file with its extended attributes, and returns the paths of those with a page that no
/// replica has intact. `progress` gets the length of each piece of data that was read.
///
/// Takes no locks, so on a mounted volume it may miss files that are created or moved meanwhile.
///
/// # Errors
/// If the volume has no file system, or the disk fails.
pub async fn find_unreadable_files(
    disk: &Arc<dyn VirtualDisk>,
    progress: impl Fn(u64),
) -> Result<Vec<String>, Error> {
    // The results for files with several names.
    let known = Mutex::new(BTreeMap::new());
    let label = async |ino: InodeNo, visit: &Visit| {
        if let Some(label) = known.lock().get(&ino) {
            return Ok(*label);
        }
        let is_intact = is_readable(disk, &visit.attached, &|_| {}).await?
            & is_readable(disk, &visit.data, &progress).await?;
        let label = (visit.is_unreadable || !is_intact).then_some(());
        if visit.is_linked {
            known.lock().insert(ino, label);
        }
        Ok(label)
    };
    Ok(label_paths(disk, label).await?.into_keys().collect())
}

async fn is_readable(
    disk: &Arc<dyn VirtualDisk>,
    ranges: &[Range<u64>],
    progress: &impl Fn(u64),
) -> Result<bool, Error> {
    let pieces = ranges.iter().flat_map(|range| {
        let starts = range.clone().step_by(READ_BYTES as usize);
        starts.map(|start| (Offset(start), READ_BYTES.min(range.end - start)))
    });
    let reads = stream::iter(pieces).map(|(start, length)| async move {
        let read = disk.read(start, length.next_multiple_of(PAGE)).await;
        progress(length);
        match read {
            Err(blockstore::Error::Damaged { .. }) => Ok(false),
            read => read.map(|_| true),
        }
    });
    let all = reads.buffered(MAX_CONCURRENT_READS).try_fold(true, async |all, one| Ok(all && one));
    Ok(all.await?)
}
